# BIRD runs beside each member. The one that serves the gateway announces its address to a router on
# the outside (192.0.2.1), and the peers' addresses to one on the inside (10.10.2.100).
#
# A member does not know whether its BGP sessions are up, so the routers must take a node back at
# once. By default BIRD refuses it for a minute after an error: set `error wait time` there, too.
#
# The image for BIRD and the hook: helm/build-image --variant debian --package bird2
mode: external
gateways:
  main:
    outer: [203.0.113.1]

external:
  image: &debian localhost/evergate:0.3.0-dev-debian
  volumeMounts:
    - &bird {name: bird, mountPath: /run/bird}
  check: true
  # The routes are a file so that BIRD still has them after a restart.
  hook: |
    #!/bin/sh
    set -eu
    routes=/run/bird/$EVERGATE_GATEWAY.routes
    case $1 in
    announce) printf 'route %s unreachable;\n' $EVERGATE_OUTER 10.99.0.0/24 >"$routes" ;;
    check)
      birdc show route protocol gateways | grep -qF "${EVERGATE_OUTER%% *}"
      exit
      ;;
    withdraw) rm -f "$routes" ;;
    esac
    birdc configure | grep -q Reconfigur
  files:
    bird.conf: |
      log stderr { warning, error, fatal };
      router id from 192.0.2.0/24;
      protocol device {}
      protocol static gateways {
        ipv4;
        include "/run/bird/*.routes";
      }
      template bgp routers {
        # Port 179 would need a capability, and the node's network plugin may have it.
        local port 1179 as 65001;
        # This is how long the routes of a node that has died remain, unless there is BFD.
        hold time 3;
        connect delay time 1;
        connect retry time 2;
        error wait time 1, 5;
        graceful restart off;
      }
      protocol bgp outside from routers {
        neighbor 192.0.2.1 as 65000;
        ipv4 { import none; export where net ~ 203.0.113.0/24; };
      }
      protocol bgp inside from routers {
        neighbor 10.10.2.100 as 65000;
        ipv4 { import none; export where net !~ 203.0.113.0/24; };
      }

sidecars:
  - name: bird
    image: *debian
    command: [bird, -f, -c, /etc/evergate/external/bird.conf]
    # A member must not get a gateway before its routes can be announced.
    startupProbe:
      exec:
        command: [sh, -c, birdc show protocols | grep -c Established | grep -qx 2]
      periodSeconds: 1
      timeoutSeconds: 5
      failureThreshold: 120
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
    volumeMounts:
      - *bird
      - {name: external, mountPath: /etc/evergate/external, readOnly: true}

extraVolumes:
  - name: bird
    emptyDir: {medium: Memory}

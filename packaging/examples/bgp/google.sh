#!/bin/sh
# The far side at Google Cloud for bird.conf or frr.conf. Not run: it needs an account.
# NETWORK has an HA VPN gateway named "gateway" in the default region, and KEY is the pre-shared key.
set -eu
gcloud compute routers create router --network "$NETWORK" --asn 64512
gcloud compute external-vpn-gateways create headquarters --interfaces 0=192.0.2.2
for n in 0 1; do
    net=169.254.$((10 + n))
    gcloud compute vpn-tunnels create "tunnel$n" --vpn-gateway gateway --interface "$n" \
        --router router --peer-external-gateway headquarters --peer-external-gateway-interface 0 \
        --ike-version 2 --shared-secret "$KEY"
    gcloud compute routers add-interface router --interface-name "tunnel$n" \
        --vpn-tunnel "tunnel$n" --ip-address "$net.1" --mask-length 30
    gcloud compute routers add-bgp-peer router --peer-name "headquarters$n" \
        --interface "tunnel$n" --peer-ip-address "$net.2" --peer-asn 65001
done

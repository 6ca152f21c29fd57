#!/bin/bash
# Libreswan 5.2 as a client with session resumption: what does `whack --suspend` tell the server?
#
# Guess: nothing. It drops the IKE SA silently, as RFC 5723 §6.2 ties a ticket to an undeleted SA.
#
# Seen with Debian's 5.2-2.2: the client sends a Delete, keeps the ticket and presents it at the
# next --initiate. After TICKET_NACK it logs that it retries with IKE_SA_INIT, but first waits out
# the revival back-off. That is 10 s here, because two refused Child SAs have already raised it.
#
#   --suspend: the server received a Delete for the IKE SA
#   --initiate: the server received a ticket
#   TICKET_NACK: back-off 10 s, IKE_SA_INIT after 10 s
#
# Needs Debian 12 on x86-64, iproute2 and root. Fails if the behaviour changes.
SUITE=trixie
PACKAGES=(libreswan=5.2-2.2 libnss3{,-tools}=2:3.110-1+deb13u5 libnspr4=2:4.36-1)
set -euo pipefail

# The packages and their dependencies are unpacked into a temporary root directory.
if [ -z "${FINDING_WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{lists/partial,cache/archives/partial,empty,root}
    touch "$WORK/status"
    mirror=$(awk '/^URIs:/ { print $2; exit }' /etc/apt/sources.list.d/debian.sources)
    keys=/usr/share/keyrings/debian-archive-keyring.gpg
    echo "deb [signed-by=$keys] $mirror $SUITE main" >"$WORK/sources.list"
    # Keep the machine's settings, but not its hooks, which clean its own cache.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke{,-Success} >"$WORK/apt.conf"
    apt=(apt-get -qq -c "$WORK/apt.conf" -o APT::Sandbox::User=root -o Dir::Cache="$WORK/cache"
        -o Dir::State="$WORK" -o Dir::State::status="$WORK/status" -o Acquire::Languages=none
        -o Dir::Etc::sourcelist="$WORK/sources.list" -o Dir::Etc::sourceparts="$WORK/empty")
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --no-install-recommends "${PACKAGES[@]}" dash >/dev/null
    for deb in "$WORK"/cache/archives/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    FINDING_WORK=$WORK timeout -s KILL 60 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$FINDING_WORK/root"
ln -s usr/{bin,sbin,lib,lib64} .
mkdir -p dev proc run/pluto client server
touch dev/{null,urandom}
for device in null urandom; do mount --bind "/dev/$device" "dev/$device"; done
mount -t proc proc proc
mount -t tmpfs run /run
ip netns add client
ip netns add server
ip -n client link add wire type veth peer name wire netns server

fail() { tail -n 40 {client,server}/{errors,log}; echo "changed: $*"; exit 1; }
whack() { chroot . /usr/libexec/ipsec/whack --ctlsocket "/$1/pluto.ctl" "${@:2}" >/dev/null; }
# Waits until the log of $1 has the text $2, once or $3 times.
logs() {
    for _ in {1..200}; do [ "$(grep -c "$2" "$1/log")" -ge "${3:-1}" ] && return; sleep 0.1; done
    fail "the $1 did not log: $2"
}
start() {
    : >"$1/log"
    ip netns exec "$1" chroot . /usr/libexec/ipsec/pluto --nofork --logfile "/$1/log" \
        --config "/$1/conf" --secretsfile /secrets --ipsecdir "/$1" --nssdir "/$1" \
        --rundir "/$1" 2>"$1/errors" &
    logs "$1" 'added IKEv2 connection'
    logs "$1" 'loading secrets'
}

# The two sides have different subnets, so there is no Child SA and the kernel needs no ESP.
echo '@client @server : PSK "a secret that only this script ever makes use of"' >secrets
n=0
for side in client server; do
    ip -n $side address add 192.0.2.$((++n))/24 dev wire
    ip -n $side link set wire up
    cat >$side/conf <<END
config setup
    dnssec-enable=no
conn c
    auto=add
    authby=secret
    session-resumption=yes
    ike=aes_gcm256-sha2_384-dh31
    left=192.0.2.1
    leftid=@client
    leftsubnet=10.$n.1.0/24
    leftupdown=%disabled
    right=192.0.2.2
    rightid=@server
    rightsubnet=10.$n.2.0/24
    rightupdown=%disabled
END
    chroot . certutil -N -d "sql:/$side" --empty-password
done
start client
start server
server=$!
client() { whack client --asynchronous --name c "$1"; }

client --initiate
logs client 'received v2N_TICKET_LT_OPAQUE'
logs client 'revival attempt 2 scheduled'
whack server --debug base
client --suspend
logs client 'deleting IKE SA (ESTABLISHED_IKE_SA).* and sending notification'
logs server 'parse IKEv2 Delete Payload'
logs server 'deleting IKE SA (established IKE SA)'
echo '--suspend: the server received a Delete for the IKE SA'

# A restarted server has other ticket keys, so it refuses the ticket.
whack server --shutdown
wait $server
start server
client --initiate
logs server 'processing IKE_SESSION_RESUME request.*N(TICKET_OPAQUE)'
echo '--initiate: the server received a ticket'

logs client 'received TICKET_NACK.*retrying using IKE_SA_INIT'
logs client 'initiator established IKE SA' 2
sed -n '/received TICKET_NACK/,$p' client/log >after
milliseconds() { date -d "$(grep -m1 "$1" after | sed 's/: .*//')" +%s%3N; }
backoff=$(grep -m1 -oP 'revival attempt 3 scheduled in \K\d+' after) || fail 'no back-off'
waited=$((($(milliseconds 'sent IKE_SA_INIT') - $(milliseconds TICKET_NACK) + 500) / 1000))
echo "TICKET_NACK: back-off $backoff s, IKE_SA_INIT after $waited s"
[ "$backoff" -eq 10 ] && [ "$waited" -ge "$backoff" ]

#!/bin/sh
# The far side at Azure for the first tunnel of bird.conf or frr.conf. Not run: it needs an account.
# GROUP has a route-based VPN gateway named "gateway", and KEY is the pre-shared key.
# Azure takes link-local addresses only from 169.254.21.0 to 169.254.22.255. So on the members,
# replace 169.254.10. by 169.254.21.
set -eu
az network vnet-gateway update -g "$GROUP" -n gateway --enable-bgp true --asn 64512 \
    --set 'bgpSettings.bgpPeeringAddresses[0].customBgpIpAddresses=["169.254.21.1"]'
az network local-gateway create -g "$GROUP" -n headquarters --gateway-ip-address 192.0.2.2 \
    --asn 65001 --bgp-peering-address 169.254.21.2
az network vpn-connection create -g "$GROUP" -n headquarters --enable-bgp \
    --vnet-gateway1 gateway --local-gateway2 headquarters --shared-key "$KEY"
az network vpn-connection ipsec-policy add -g "$GROUP" --connection-name headquarters \
    --ike-encryption AES256 --ike-integrity SHA256 --dh-group ECP256 \
    --ipsec-encryption GCMAES256 --ipsec-integrity GCMAES256 --pfs-group ECP256 \
    --sa-lifetime 27000 --sa-max-size 102400000

#!/bin/sh
# The far side at AWS for bird.conf or frr.conf. Not run: it needs an account.
# VPN_GATEWAY is a virtual private gateway with the default ASN, 64512, and ROUTE_TABLE is the VPC's.
# If you choose other inside networks, avoid 169.254.0.0/30 to 169.254.5.0/30, which AWS reserves.
set -eu
customer=$(aws ec2 create-customer-gateway --type ipsec.1 --public-ip 192.0.2.2 --bgp-asn 65001 \
    --query CustomerGateway.CustomerGatewayId --output text)
aws ec2 create-vpn-connection --type ipsec.1 \
    --customer-gateway-id "$customer" --vpn-gateway-id "$VPN_GATEWAY" \
    --options 'TunnelOptions=[{TunnelInsideCidr=169.254.10.0/30},{TunnelInsideCidr=169.254.11.0/30}]'
aws ec2 enable-vgw-route-propagation --gateway-id "$VPN_GATEWAY" --route-table-id "$ROUTE_TABLE"

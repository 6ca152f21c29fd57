# The nodes are on 192.0.2.0/24 and 2001:db8::/64 towards the peers, and on the protected network
# 10.10.2.0/24, which routes the peers' addresses to 10.10.2.1.
gateways:
  main:
    outer: [192.0.2.2/24, 2001:db8::2/64]
    inner: [10.10.2.1/24]

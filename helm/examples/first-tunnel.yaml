# Lets the peer branch.example, which knows the key in the Secret "branch", reach 10.10.2.0/24 from
# an address of the pool.
apiVersion: evergate.io/v1alpha1
kind: VpnPool
metadata:
  name: peers
  labels: {evergate.io/cluster: evergate}
spec:
  addrs: 10.99.0.0/24
---
apiVersion: evergate.io/v1alpha1
kind: VpnConnection
metadata:
  name: branch
  labels: {evergate.io/cluster: evergate}
spec:
  pools: [peers]
  dpdDelay: 30s
  local: {auth: psk, id: gw.example}
  remote: {auth: psk, id: branch.example}
  psk: {name: branch, key: psk}
  children:
    net: {localTs: [10.10.2.0/24], remoteTs: [dynamic]}

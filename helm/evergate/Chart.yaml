apiVersion: v2
name: evergate
description: A clustered IKEv2/IPsec gateway whose tunnels outlive pods and nodes
type: application
version: 0.3.0-dev
appVersion: 0.3.0-dev
# The controller is a sidecar container, which Kubernetes has by default since 1.29.
kubeVersion: ">=1.29.0-0"
keywords: [ipsec, ikev2, vpn, high-availability]

# A load balancer, such as MetalLB, has 198.51.100.1 to give.
mode: service
gateways:
  main:
    outer: [198.51.100.1]

"""The parts of `cluster-tests/kubernetes` and `cluster-tests/chart`.

- shell: running programs, and waiting.
- sandbox, network, cluster, images: a Kubernetes cluster on one machine.
- release: the chart, installed. outside: the peers and routers around it.
- story, measure: what is done to it.
"""

"""The parts of the scripts `kubernetes` and `chart`.

- shell: running programs, and waiting.
- sandbox, network, cluster, images: a Kubernetes cluster on one machine.
- release: the chart, installed. outside: the peers and routers around it.
- story, measure: what is done to it.
"""

"""The parts of the script `measure-case`.

- lab: namespaces, links and processes. gateways: what forwards between them.
- packets, handshakes, quiet: the measurements. Each returns its figures by name.
"""

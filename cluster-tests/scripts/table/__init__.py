"""The parts of the script `bench-table`.

- lab: namespaces, links and processes. gateways: what forwards between them.
- packets, handshakes, quiet: the measurements. Each returns its figures by name.
- lines: the table, with its targets.
"""

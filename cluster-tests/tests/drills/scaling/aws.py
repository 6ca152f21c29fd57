"""AWS for three members: moto's EC2 API on port 5000, and a metadata service on port 80.

Prints the hook's options. `GET /owners` names the members that have the Elastic IP and the route,
and `GET /give/N` gives both to member N, as a late call of that member would.
"""

import json
import logging
from http.server import BaseHTTPRequestHandler, HTTPServer

import boto3
from moto.server import ThreadedMotoServer

ROUTED, MAC = "10.10.1.0/24", "02:00:00:00:00:01"
logging.getLogger("werkzeug").setLevel(logging.ERROR)
ThreadedMotoServer(port=5000, verbose=False).start()
keys = {"aws_access_key_id": "a", "aws_secret_access_key": "b"}
ec2 = boto3.client("ec2", "eu-west-1", endpoint_url="http://127.0.0.1:5000", **keys)

vpc = ec2.create_vpc(CidrBlock="10.10.2.0/24")["Vpc"]["VpcId"]
subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.10.2.0/24")["Subnet"]["SubnetId"]
# Number 0 is no member's.
made = [ec2.create_network_interface(SubnetId=subnet) for _ in range(4)]
interfaces = [each["NetworkInterface"]["NetworkInterfaceId"] for each in made]
allocation = ec2.allocate_address(Domain="vpc")["AllocationId"]
table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
route = {"RouteTableId": table, "DestinationCidrBlock": ROUTED}
ec2.create_route(NetworkInterfaceId=interfaces[0], **route)


def owners():
    address = ec2.describe_addresses(AllocationIds=[allocation])["Addresses"][0]
    routes = ec2.describe_route_tables(RouteTableIds=[table])["RouteTables"][0]["Routes"]
    found = [address] + [each for each in routes if each["DestinationCidrBlock"] == ROUTED]
    ids = [each.get("NetworkInterfaceId") or interfaces[0] for each in found]
    return " ".join(f"m{interfaces.index(each)}" for each in ids)


def give(member):
    to = {"NetworkInterfaceId": interfaces[member]}
    ec2.associate_address(AllocationId=allocation, AllowReassociation=True, **to)
    ec2.replace_route(**route, **to)
    return owners()


class Metadata(BaseHTTPRequestHandler):
    def do_PUT(self):
        self.answer("token")

    def do_GET(self):
        if self.path == "/owners":
            return self.answer(owners())
        if self.path.startswith("/give/"):
            return self.answer(give(int(self.path[-1])))
        if self.headers["X-aws-ec2-metadata-token"] != "token":
            return self.send_error(401)
        # Member N has the address 10.10.2.1N.
        own = interfaces[int(self.client_address[0][-1])]
        credentials = {"AccessKeyId": "a", "SecretAccessKey": "b/+", "Token": "c/+="}
        known = {
            "placement/region": "eu-west-1",
            "mac": MAC,
            f"network/interfaces/macs/{MAC}/interface-id": own,
            "iam/security-credentials/": "gateway",
            "iam/security-credentials/gateway": json.dumps(credentials, indent=2),
        }
        return self.answer(known[self.path.removeprefix("/latest/meta-data/")])

    def answer(self, text):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())


server = HTTPServer(("", 80), Metadata)
print(f"options: --elastic-ip {allocation} --route {table}={ROUTED}", flush=True)
server.serve_forever()

"""The network of AWS: routes and security groups as filters in each namespace, and load balancers as address translation."""

import ctypes
import ipaddress
import socket
import ssl
import threading
import time
from pathlib import Path

from machines import Network, call

from .api import ACCOUNT, ADDRESS, client

OPERATOR, METADATA, ACME = "198.51.100.1", "198.51.100.3", "198.51.100.4"


def connect(folder: Path) -> Network:
    """Puts this process, which has a network namespace of its own, on the switch. It plays the internet."""
    network = Network()
    call("ip", "link", "add", "eth0", "type", "veth", "peer", "internet", "netns", "switch")
    call("ip", "-n", "switch", "link", "set", "internet", "master", "bridge0", "up")
    for link in ("lo", "eth0"):
        call("ip", "link", "set", link, "up")
    for address in (OPERATOR, ADDRESS, METADATA, ACME):
        call("ip", "address", "add", f"{address}/24", "dev", "eth0")
    call("ip", "route", "add", "default", "dev", "eth0", "src", OPERATOR)
    (folder / "hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} {ACCOUNT}.s3-control.test\n")
    call("mount", "--bind", folder / "hosts", "/etc/hosts")
    return network


class Region:
    """What its API says about the network at one moment."""

    def __init__(self, name):
        ec2 = client("ec2", name)
        self.rules = ec2.describe_security_group_rules()["SecurityGroupRules"]
        self.tables = ec2.describe_route_tables()["RouteTables"]
        # The addresses in each security group.
        self.members = {}

    def allowed(self, groups, is_egress):
        for rule in self.rules:
            if rule["GroupId"] in groups and rule["IsEgress"] == is_egress:
                group = rule.get("ReferencedGroupInfo", {}).get("GroupId")
                peers = ", ".join(sorted(self.members.get(group, [])) if group else [rule["CidrIpv4"]])
                ports = "" if rule["IpProtocol"] == "-1" else f"{rule['IpProtocol']} dport {rule['FromPort']}-{rule['ToPort']}"
                if peers:
                    yield f"ip {'daddr' if is_egress else 'saddr'} {{ {peers} }} {ports} accept"

    def unroutable(self, subnet):
        table = next((it for it in self.tables if any(one.get("SubnetId") == subnet for one in it["Associations"])), {})
        routes = [it for it in table.get("Routes", []) if "DestinationCidrBlock" in it]
        private = [it["DestinationCidrBlock"] for it in routes if it.get("GatewayId") == "local" or "VpcPeeringConnectionId" in it]
        yield f"ip daddr 10.0.0.0/8 ip daddr != {{ {', '.join(private) or '0.0.0.0'} }} drop"
        if not any("NatGatewayId" in it for it in routes):
            yield "ip daddr != 10.0.0.0/8 drop"

    def filter_of_host(self, groups, subnet):
        return table(
            chain("input", "filter", "drop", "iif lo accept", "ct state established accept", *self.allowed(groups, False)),
            chain("output", "filter", "drop", "oif lo accept", f"ip daddr {METADATA} accept", *self.unroutable(subnet),
                  "ct state established accept", *self.allowed(groups, True)),
        )


def chain(hook, kind, policy, *rules, priority=0):
    return f"chain {hook}_{kind} {{\ntype {kind} hook {hook} priority {priority}; policy {policy};\n" + "\n".join(rules) + "\n}"


def table(*chains):
    return "table ip aws\ndelete table ip aws\ntable ip aws {\n" + "\n".join(chains) + "\n}\n"


def load(namespace, text, loaded={}):
    if loaded.get(namespace) != text:
        call("nsenter", f"--net=/run/netns/{namespace}", "nft", "--file", "-", input=text)
        loaded[namespace] = text


class Balancer:
    """It checks its targets as their groups say, through the filters."""

    def __init__(self, network, region, described):
        self.name, self.groups = f"lb-{region}"[:15], described["SecurityGroups"]
        ec2 = client("ec2", region)
        subnet = ec2.describe_subnets(SubnetIds=[described["AvailabilityZones"][0]["SubnetId"]])["Subnets"][0]
        self.address = str(ipaddress.ip_network(subnet["CidrBlock"])[-2])
        self.public = [one["IpAddress"] for zone in described["AvailabilityZones"] for one in zone["LoadBalancerAddresses"]]
        # For each protocol and port: the target group, and the addresses in it.
        self.listeners, self.region, self.healthy, self.failures = {}, None, {}, {}
        network.plug(self.name, self.address)
        for address in self.public:
            call("ip", "-n", self.name, "address", "add", f"{address}/32", "dev", "eth0")
        with open("/etc/hosts", "a") as names:
            names.write(f"{self.public[0]} {described['DNSName']}\n")
        threading.Thread(target=self.run, daemon=True).start()

    def run(self):
        with open(f"/run/netns/{self.name}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        for name, value in (("ip_forward", "1"), ("conf/all/send_redirects", "0"), ("conf/eth0/send_redirects", "0")):
            Path(f"/proc/sys/net/ipv4/{name}").write_text(value)
        while True:
            self.healthy = {key: [it for it in targets if self.judge(group, it)]
                            for key, (group, targets) in self.listeners.items()}
            if self.region:
                load(self.name, self.rules())
            time.sleep(1)

    def judge(self, group, address):
        key, limit = (group["Port"], address), group["UnhealthyThresholdCount"]
        self.failures[key] = 0 if self.responds(group, address) else self.failures.get(key, limit) + 1
        return self.failures[key] < limit

    def responds(self, group, address):
        try:
            with socket.create_connection((address, group["Port"]), group["HealthCheckTimeoutSeconds"], (self.address, 0)) as plain:
                if group["HealthCheckProtocol"] == "TCP":
                    return True
                trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
                with trusting.wrap_socket(plain) as secure:
                    secure.sendall(f"GET {group['HealthCheckPath']} HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
                    return secure.recv(12) == b"HTTP/1.1 200"
        except OSError:
            return False

    def rules(self):
        def forward(protocols, port):
            group, targets = listeners[protocols, port]
            # Without a healthy target, it uses all.
            targets = self.healthy.get((protocols, port)) or targets
            choice = ", ".join(f"{number}: {address}" for number, address in enumerate(targets))
            return [f"{protocol} dport {port} dnat to numgen inc mod {len(targets)} map {{ {choice} }} : {group['Port']}"
                    for protocol in protocols.lower().split("_") if targets]

        listeners = self.listeners
        forwarded = [rule for key in listeners for rule in forward(*key)]
        inbound, outbound = (list(self.region.allowed(self.groups, is_egress)) for is_egress in (False, True))
        return table(
            chain("prerouting", "filter", "drop", "ct state established accept", *inbound, priority=-150),
            chain("prerouting", "nat", "accept", *forwarded, priority=-100),
            chain("postrouting", "filter", "drop", "ct state established,related accept", *outbound),
            chain("postrouting", "nat", "accept", f"snat to {self.address}", priority=100),
        )

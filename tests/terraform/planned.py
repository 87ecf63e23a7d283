"""What the resources of a region module allow, by the rules of each cloud, as far as the modules use them.

The resources are those of the run `a_store` in the module's tests, whose variables have the addresses and identities below.
"""

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network
from typing import NamedTuple

RUN = "a_store"
# In this region, in another, anywhere, in `operator_cidr_blocks`, and in `metrics_cidr_blocks`.
NEAR, FAR, INTERNET, OFFICE, MONITORING = "10.2.0.9", "10.1.0.9", "192.0.2.9", "203.0.113.9", "10.8.0.9"
GROUPS = {"edge": "edge", "agent": "gpus"}


class Host(NamedTuple):
    # None outside of this region, where only its address counts.
    kind: str | None
    address: str

    def is_in(self, networks: Iterable[str | None] | None) -> bool:
        return any(ip_address(self.address) in ip_network(it) for it in networks or [] if it)


class Region(ABC):
    # Default ports that the module's settings change.
    moved_ports: dict[int, int] = {}
    # Rights that the cloud cannot withhold from a host that has another right.
    implied_rights: dict[str, str] = {}

    def __init__(self, message: dict):
        """From a message of `terraform test -json -verbose`."""
        if plan := message.get("test_plan"):
            self.resources = {it["address"]: it["change"]["after"] for it in plan["resource_changes"]}
        else:
            self.resources = {it["address"]: it["values"] for it in message["test_state"]["root_module"]["resources"]}

    def all(self, prefix: str) -> list[dict]:
        return [it for address, it in self.resources.items() if address.startswith(prefix)]

    def one(self, name: str, key: str) -> dict:
        return self.resources[f'{name}["{key}"]']

    def open_ports(self, direction: str, kind: str, protocol: str, other: Host) -> set[int]:
        ranges = [it.split("-") for it in self.port_ranges(direction, kind, protocol, other)]
        return {port for it in ranges for port in range(int(it[0]), int(it[-1]) + 1)}

    @abstractmethod
    def port_ranges(self, direction: str, kind: str, protocol: str, other: Host) -> Iterator[str]:
        """Those that a kind of host lets `in` from the other, or `out` to it: `53` or `9101-9104`."""

    @abstractmethod
    def allows(self, kind: str, is_far: bool, bucket: str, name: str, right: str) -> bool:
        """Whether a kind of host has a right on an object, or may list with its name as the prefix.

        `is_far`: the host and the bucket are in different regions.
        """

    @abstractmethod
    def disk_gib(self, kind: str) -> int: ...

    @abstractmethod
    def instance_type(self, kind: str) -> str: ...


class Aws(Region):
    ACCOUNT = "123456789012"
    ACTIONS = {"list": ["s3:ListBucket"], "read": ["s3:GetObject", "kms:Decrypt"], "write": ["s3:PutObject", "kms:GenerateDataKey"],
               "multipart": ["s3:PutObject", "s3:AbortMultipartUpload", "kms:GenerateDataKey", "kms:Decrypt"], "delete": ["s3:DeleteObject"]}

    def port_ranges(self, direction, kind, protocol, other):
        # Outsiders come through the balancer. The test gives each security group its kind as id.
        group = "balancer" if direction == "in" and other.address in (INTERNET, OFFICE) else other.kind
        for it in self.all(f"aws_vpc_security_group_{'ingress' if direction == 'in' else 'egress'}_rule."):
            is_peer = other.is_in([it["cidr_ipv4"]]) or group and it["referenced_security_group_id"] == group
            if (it["security_group_id"], it["ip_protocol"]) == (kind, protocol) and is_peer:
                yield f"{it['from_port']}-{it['to_port']}"

    def allows(self, kind, is_far, bucket, name, right):
        own, key = self.one("aws_s3_bucket.this", bucket), self.resources["aws_kms_key.this"]
        region = "us-east-1" if is_far else own["region"]
        arn = f"arn:aws:s3:::{own['bucket_prefix']}far" if is_far else own["arn"]
        of_key = {"kms:ViaService": f"s3.{region}.amazonaws.com", "kms:EncryptionContext:aws:s3:arn": arn}
        of_key |= {f"aws:ResourceTag/{tag}": value for tag, value in key["tags"].items()}
        of_bucket = {"s3:ResourceAccount": self.ACCOUNT}
        requests = {"s3": (arn, of_bucket | {"s3:prefix": name}) if right == "list" else (f"{arn}/{name}", of_bucket),
                    "kms": (key["arn"].replace(own["region"], region), of_key)}
        statements = json.loads(self.one("aws_iam_role_policy.this", kind)["policy"])["Statement"]
        return all(any(self.grants(it, action, *requests[action.split(":")[0]]) for it in statements) for action in self.ACTIONS[right])

    @staticmethod
    def grants(statement: dict, action: str, resource: str, context: dict[str, str]) -> bool:
        def matches(operator: str, value: str, patterns: str | list[str]) -> bool:
            compare = {"StringEquals": str.__eq__, "StringLike": fnmatchcase}[operator]
            return any(compare(value, it) for it in ([patterns] if isinstance(patterns, str) else patterns))

        assert statement["Effect"] == "Allow", statement
        return matches("StringLike", action, statement["Action"]) and matches("StringLike", resource, statement["Resource"]) and all(
            key in context and matches(operator, context[key], patterns)
            for operator, keys in statement.get("Condition", {}).items() for key, patterns in keys.items())

    def disk_gib(self, kind):
        if kind == "voter":
            return self.one("aws_ebs_volume.voter", "voter-1")["size"]
        return self.one("aws_launch_template.group", GROUPS[kind])["block_device_mappings"][0]["ebs"][0]["volume_size"]

    def instance_type(self, kind):
        host = self.one("aws_instance.voter", "voter-1") if kind == "voter" else self.one("aws_launch_template.group", GROUPS[kind])
        return host["instance_type"]


class Google(Region):
    # Its balancer cannot change a port.
    moved_ports = {8443: 443}
    implied_rights = {"write": "delete"}
    FAR_ACCOUNTS = {"voter": "far", "edge": "far-edge", "agent": "far-agent"}
    # To replace an object is also to delete it.
    PERMISSIONS = {"list": {"storage.objects.list"}, "read": {"storage.objects.get"}, "delete": {"storage.objects.delete"},
                   "write": {"storage.objects.create", "storage.objects.delete"},
                   "multipart": {"storage.objects.create", "storage.multipartUploads.create", "storage.multipartUploads.abort"}}
    ROLES = {"roles/storage.objectViewer": PERMISSIONS["list"] | PERMISSIONS["read"], "roles/storage.objectUser": set().union(*PERMISSIONS.values())}

    def account(self, kind: str) -> str:
        return self.one("google_service_account.this", kind)["email"]

    def port_ranges(self, direction, kind, protocol, other):
        for it in self.all("google_compute_firewall."):
            if it["direction"] != {"in": "INGRESS", "out": "EGRESS"}[direction] or self.account(kind) not in it["target_service_accounts"]:
                continue
            has_account = other.kind and self.account(other.kind) in (it["source_service_accounts"] or [])
            if has_account or other.is_in(it["source_ranges" if direction == "in" else "destination_ranges"]):
                yield from (ports for allow in it["allow"] if allow["protocol"] == protocol for ports in allow["ports"])

    def allows(self, kind, is_far, bucket, name, right):
        account = f"{self.FAR_ACCOUNTS[kind]}@example.iam.gserviceaccount.com" if is_far else self.account(kind)
        bucket = self.one("google_storage_bucket.this", bucket)["name"]
        resource = f"projects/_/buckets/{bucket}" + ("" if right == "list" else f"/objects/{name}")
        roles = self.ROLES | {it["name"]: it["permissions"] for it in self.all("google_project_iam_custom_role.")}
        granted = set()
        for it in self.all("google_storage_bucket_iam_member."):
            prefixes = [re.fullmatch(r'resource\.name\.startsWith\("([^"]+)"\)', each["expression"])[1] for each in it["condition"]]
            if (it["bucket"], it["member"]) == (bucket, f"serviceAccount:{account}") and all(map(resource.startswith, prefixes)):
                granted.update(roles[it["role"]])
        # Unlike a condition, a managed folder also covers a list with its prefix.
        for it in self.all("google_storage_managed_folder_iam_member."):
            assert not it["condition"], it
            if (it["bucket"], it["member"]) == (bucket, f"serviceAccount:{account}") and name.startswith(it["managed_folder"]):
                granted.update(roles[it["role"]])
        return self.PERMISSIONS[right] <= granted

    def disk_gib(self, kind):
        if kind == "voter":
            return self.one("google_compute_disk.voter", "voter-1")["size"]
        return self.one("google_compute_region_instance_template.group", GROUPS[kind])["disk"][0]["disk_size_gb"]

    def instance_type(self, kind):
        if kind == "voter":
            return self.one("google_compute_instance.voter", "voter-1")["machine_type"]
        return self.one("google_compute_region_instance_template.group", GROUPS[kind])["machine_type"]


class Azure(Region):
    FAR_PRINCIPALS = {"voter": "11111111-1111-1111-1111-111111111111", "edge": "22222222-2222-2222-2222-222222222222",
                      "agent": "33333333-3333-3333-3333-333333333333"}
    CONTAINERS = "Microsoft.Storage/storageAccounts/blobServices/containers/"
    # Rhumb deletes with Blob Batch, which also needs the right to write the container.
    ACTIONS = {"list": {"blobs/read"}, "read": {"blobs/read"}, "write": {"blobs/write"}, "multipart": {"blobs/write"}, "delete": {"blobs/delete", "write"}}
    ROLES = {"Storage Blob Data Reader": {"blobs/read"}, "Storage Blob Data Contributor": set().union(*ACTIONS.values())}
    EXCEPT = rf"!\(ActionMatches\{{'{CONTAINERS}([\w/]+)'\}}(?: AND (NOT )?(SubOperationMatches)\{{'Blob\.List'\}})?\)"
    PREFIX = rf" OR \(@(Resource\[{CONTAINERS}blobs:path|Request\[{CONTAINERS}blobs:prefix)\] StringStartsWith '([^']+)'\)"
    # The calls that it names need one of its prefixes.
    CLAUSE = rf"\({EXCEPT}(?: AND {EXCEPT})*\)(?:{PREFIX})+"
    CONDITION = rf"{CLAUSE}|\({CLAUSE}\)(?: AND \({CLAUSE}\))+"

    def port_ranges(self, direction, kind, protocol, other):
        end = {"in": "source", "out": "destination"}[direction]
        wanted = self.one("azurerm_network_security_group.this", kind)["name"], "Allow", f"{direction.title()}bound", protocol.title()
        agents = self.resources["azurerm_application_security_group.agents"]["id"]
        for it in self.all("azurerm_network_security_rule."):
            if (it["network_security_group_name"], it["access"], it["direction"], it["protocol"]) != wanted:
                continue
            single = it[f"{end}_address_prefix"]
            networks = it[f"{end}_address_prefixes"] or [{"*": "0.0.0.0/0", "AzureLoadBalancer": None}.get(single, single)]
            if other.is_in(networks) or other.kind == "agent" and agents in (it[f"{end}_application_security_group_ids"] or []):
                yield from it["destination_port_ranges"] or [it["destination_port_range"]]

    def allows(self, kind, is_far, bucket, name, right):
        principal = self.FAR_PRINCIPALS[kind] if is_far else self.one("azurerm_user_assigned_identity.this", kind)["principal_id"]
        [scope] = [it["id"] for it in self.all("azurerm_storage_container.") if it["id"].endswith(f"/{bucket}")]
        custom = {it["role_definition_resource_id"]: it["permissions"][0] for it in self.all("azurerm_role_definition.")}
        granted = set()
        assignments = set()
        for it in self.all("azurerm_role_assignment."):
            if it["principal_id"] != principal or not f"{scope}/".startswith(f"{it['scope']}/"):
                continue
            if role := custom.get(it["role_definition_id"]):
                actions = {action.removeprefix(self.CONTAINERS) for field in ("actions", "data_actions") for action in role[field] or []}
            else:
                actions = set(self.ROLES[it["role_definition_name"]])
            assignment = it["scope"], it["role_definition_id"] if role else it["role_definition_name"]
            assert assignment not in assignments, f"Azure gives {kind} a role only once on a scope: {assignment}"
            assignments.add(assignment)
            if it["condition"]:
                actions -= self.withheld(it["condition"], name, right == "list")
            granted |= actions
        return self.ACTIONS[right] <= granted

    def withheld(self, condition: str, name: str, is_list: bool) -> set[str]:
        """The actions that a condition denies to a call."""
        assert re.fullmatch(self.CONDITION, condition), condition
        # A list has a prefix and no path.
        attribute = ":prefix" if is_list else ":path"
        actions = set()
        for clause in re.finditer(self.CLAUSE, condition):
            if any(it.endswith(attribute) and name.startswith(prefix) for it, prefix in re.findall(self.PREFIX, clause[0])):
                continue
            for action, negation, suboperation in re.findall(self.EXCEPT, clause[0]):
                if not suboperation or is_list != bool(negation):
                    actions.add(action)
        return actions

    def disk_gib(self, kind):
        if kind == "voter":
            return self.one("azurerm_managed_disk.voter", "voter-1")["disk_size_gb"]
        return self.one("azurerm_linux_virtual_machine_scale_set.this", GROUPS[kind])["os_disk"][0]["disk_size_gb"]

    def instance_type(self, kind):
        if kind == "voter":
            return self.one("azurerm_linux_virtual_machine.voter", "voter-1")["size"]
        return self.one("azurerm_linux_virtual_machine_scale_set.this", GROUPS[kind])["sku"]


CLOUDS: dict[str, type[Region]] = {"aws-region": Aws, "gcp-region": Google, "azure-region": Azure}

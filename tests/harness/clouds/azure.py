"""A uniform scale set of spot instances, and the services that hand out tokens for it."""

import functools
import json
import time
import urllib.parse
import uuid

from ..servers import Exchange
from ..web import Json
from . import descriptions
from .group import ZONES, Group, Instance, Rejected, timestamp

NAMES = {"subscription": "0b1f6471-1bf0-4dda-aec3-cb9272f09590", "resource_group": "llm", "scale_set": "gpus"}
CLIENT, SECRET, TOKEN = "d101b0e0-f10e-4e17-996f-b7c7cb70c6d9", "s3cret~", "eyJ0.test"
# For each method: its permission, and the models of its request and of its response.
METHODS = {
    "scale_sets_get": ("read", None, "VirtualMachineScaleSet"),
    "scale_sets_get_instance_view": ("instanceView/read", None, "VirtualMachineScaleSetInstanceView"),
    "scale_set_vms_list": ("virtualMachines/read", None, "VirtualMachineScaleSetVM"),
    "scale_sets_update": ("write", "VirtualMachineScaleSetUpdate", "VirtualMachineScaleSet"),
    "scale_sets_delete_instances": ("delete/action", "VirtualMachineScaleSetVMInstanceRequiredIDs", None),
}


class ScaleSet(Group):
    def __init__(self) -> None:
        self.description, self.mode = descriptions.azure(), "Uniform"
        # Why the next update fails after it was accepted, and leaves no instance behind.
        self.late_error = ""
        self.failure: list[Json] = []
        # The instances that the capacity has, and the list not yet.
        self.unlisted = 0
        # The instances that only the capacity has. The next update creates them.
        self.phantoms = 0
        self.ids: dict[int, str] = {}
        super().__init__()
        self.scaler = {"kind": "azure", **NAMES}
        self.env = {"AZURE_RESOURCE_MANAGER_ENDPOINT": self.url, "AZURE_AUTHORITY_HOST": self.url, "AZURE_CLIENT_ID": CLIENT,
                    "AZURE_MSI_ENDPOINT": f"{self.url}/metadata/identity/oauth2/token"}

    def vm_id(self, instance: Instance) -> str:
        return str(uuid.uuid5(uuid.NAMESPACE_OID, str(instance.number)))

    def name(self, instance: Instance) -> str:
        return f"az-{self.vm_id(instance)[:23]}"

    def render(self, error: Rejected) -> str:
        if error.code == "invalid_client":
            return json.dumps({"error": error.code, "error_description": error.message})
        return json.dumps({"error": {"code": error.code, "message": error.message}})

    def answer(self, exchange: Exchange, path: str, query: dict[str, str]) -> tuple[int, str]:
        if path.endswith("/token"):
            self.authenticate(exchange, path, query)
            return 200, json.dumps({"access_token": TOKEN, "expires_in": "86399", "token_type": "Bearer"})
        assert exchange.headers["authorization"] == f"Bearer {TOKEN}", "the token is missing"
        # Only a link of its own has this.
        start = int(query.pop("$skiptoken", 0))
        name, names = self.description.method(exchange.command, path, query)
        (permission, request, response), body = METHODS[name], json.loads(exchange.body or "{}")
        if request:
            assert exchange.headers["content-type"] == "application/json", "415: the body is not JSON"
            self.description.check(body, {"$ref": request}, name)
        self.throttle(Rejected(429, "OperationNotAllowed", "The server rejected the request because too many requests have been received."))
        if (action := f"Microsoft.Compute/virtualMachineScaleSets/{permission}") in self.denied:
            raise Rejected(403, "AuthorizationFailed", f"The client '{CLIENT}' does not have authorization to perform action '{action}'.")
        if names != list(NAMES.values()):
            raise Rejected(404, "ResourceNotFound", f"The Resource '{path}' was not found.")
        if name == "scale_sets_delete_instances":
            for it in self.counted():
                if self.ids[it.number] in body["instanceIds"]:
                    self.later(functools.partial(it.become, "deleting"))
            return 202, ""
        if name == "scale_set_vms_list":
            page: Json = {"value": [self.show(it, "$expand" in query) for it in self.instances[start:start + 2]]}
            self.description.check(page["value"], {"type": "array", "items": {"$ref": response}}, name)
            if len(self.instances) > start + 2:
                page["nextLink"] = f"{self.url}{path}?{urllib.parse.urlencode(query | {'$skiptoken': start + 2})}"
            return 200, json.dumps(page)
        if name == "scale_sets_update":
            if exchange.headers["if-match"] not in (None, self.model()["etag"]):
                raise Rejected(412, "PreconditionFailed", "Etag provided in if-match header does not match.")
            self.phantoms = 0
            self.resize(body["sku"]["capacity"] - self.model()["sku"]["capacity"])
        shown = {"statuses": self.failure} if name == "scale_sets_get_instance_view" else self.model()
        self.description.check(shown, {"$ref": response}, f"the response to {name}")
        return 200, json.dumps(shown)

    def authenticate(self, exchange: Exchange, path: str, query: dict[str, str]) -> None:
        if path == "/metadata/identity/oauth2/token":
            assert exchange.headers["metadata"] == "true"
            assert query == {"api-version": "2018-02-01", "resource": f"{self.url}/", "client_id": CLIENT}, query
            return
        form = dict(urllib.parse.parse_qsl(exchange.body.decode()))
        assert path == "/tenant/oauth2/v2.0/token", path
        assert form.items() >= {"grant_type": "client_credentials", "client_id": CLIENT, "scope": f"{self.url}/.default"}.items(), form
        is_federated = form.get("client_assertion_type") == "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
        if form.get("client_assertion" if is_federated else "client_secret") != SECRET:
            raise Rejected(401, "invalid_client", "AADSTS7000215: Invalid client secret provided.")

    def resize(self, more: int) -> None:
        def finish() -> None:
            self.unlisted -= more
            if self.late_error:
                code = "ProvisioningState/failed/OverconstrainedAllocationRequest"
                self.failure, self.late_error = [{"code": code, "message": self.late_error, "time": timestamp(time.time())}], ""
                return
            for _ in range(more):
                taken = {self.ids[it.number] for it in self.instances}
                self.create()
                # Azure may reuse the id of an instance that is gone.
                self.ids[self.created] = next(str(number) for number in range(len(taken) + 1) if str(number) not in taken)

        assert more >= 0, "Azure would choose which instances go"
        if len(self.instances) + self.unlisted + more > self.quota:
            raise Rejected(409, "OperationNotAllowed", "Operation could not be completed as it results in exceeding approved Cores quota.")
        self.unlisted, self.failure = self.unlisted + more, []
        self.later(finish)

    def model(self) -> Json:
        states, capacity = {it.state for it in self.instances}, len(self.instances) + self.unlisted + self.phantoms
        is_updating = self.unlisted or states & {"creating", "deleting"}
        state = "Updating" if is_updating else "Failed" if self.failure or "failed" in states else "Succeeded"
        return {"name": NAMES["scale_set"], "etag": f'"{self.created}-{capacity}"', "zones": ["1", "2", "3"],
                "sku": {"name": "Standard_NC24ads_A100_v4", "tier": "Standard", "capacity": capacity},
                "properties": {"provisioningState": state, "orchestrationMode": self.mode, "overprovision": False,
                               "virtualMachineProfile": {"priority": "Spot", "evictionPolicy": "Delete"}}}

    def show(self, instance: Instance, has_view: bool) -> Json:
        state, power = {"creating": ("Creating", ""), "failed": ("Failed", ""), "running": ("Succeeded", "running"),
                        "stopped": ("Succeeded", "deallocated"), "deleting": ("Deleting", "running")}[instance.state]
        status = {"code": f"ProvisioningState/{state.lower()}", "time": timestamp(instance.since)}
        if state == "Failed":
            status |= {"code": f"{status['code']}/ZonalAllocationFailed", "message": "We do not have sufficient capacity in this zone."}
        view = {"instanceView": {"statuses": [status, *[{"code": f"PowerState/{power}"}] * bool(power)]}} if has_view else {}
        return {"instanceId": self.ids[instance.number], "zones": [str(ZONES.index(instance.zone) + 1)],
                "properties": {"vmId": self.vm_id(instance), "provisioningState": state, **view}}

"""Groups of instances in AWS, Google Cloud and Azure, with stand-ins that act late."""

from pathlib import Path

import pytest
from harness import Clients, Cluster, eventually, request
from harness.clouds import AutoScalingGroup, Group, InstanceGroup, ScaleSet, azure
from harness.cluster import replicas

CLOUDS = [AutoScalingGroup, InstanceGroup, ScaleSet]


def deploy(cluster: Cluster, group: Group, count: int, env: dict[str, str] = {}) -> Cluster:
    cluster.start(group.env | env)
    cluster.deploy({"min": count, "max": count}, regions={"us-east": {"scaler": group.scaler}}, gpus=1)
    return cluster


def instances(cluster: Cluster, region: str = "us-east") -> set[str]:
    return {node for replica in cluster.region(region)["replicas"] for node in replica["on"]}


@pytest.mark.short
def test_google_cloud_and_azure_supply_an_instance(new_cluster: Cluster) -> None:
    with InstanceGroup() as google, ScaleSet() as scale_set:
        google.seconds, scale_set.seconds, scale_set.phantoms = 0, 0, 2
        cluster, groups = new_cluster.start(google.env | scale_set.env), {"us-east": google, "eu-west": scale_set}
        cluster.deploy({"min": 2, "max": 2}, regions={name: {"scaler": it.scaler, "min": 1} for name, it in groups.items()}, gpus=1)
        for region, group in groups.items():
            eventually("the planner knows the instance", lambda: group.running() and instances(cluster, region) == group.running())
            assert group.created == 1


@pytest.mark.parametrize("cloud", CLOUDS)
def test_instances_come_late_drain_and_are_taken_away(new_cluster: Cluster, cloud: type[Group]) -> None:
    def boot(count: int, without: str = "") -> set[str]:
        names = eventually(f"{count} run", lambda: len(names := group.running() - {without}) == count and names, 90)
        for name in names - cluster.hosts.keys():
            cluster.agent(name, gpus=1)
        eventually("they serve", lambda: set(sum(replicas(cluster.region()).values(), [])) == names)
        is_tidy = lambda: {one["name"].split("/")[1] for one in cluster.json("host", "list")} == names | {"c1"}
        eventually("no other instance or host is left", lambda: group.running() == names and len(group.counted()) == count and is_tidy())
        return names

    with cloud() as group:
        group.full_zones = {"a"}
        cluster = deploy(new_cluster, group, 2)
        drained, _ = boot(2)
        with Clients(cluster, 1):
            cluster.run("node", "drain", f"us-east/{drained}", "--yes")
            boot(2, drained)
            cluster.run("deployment", "scale", "m", 1)
            [lost] = boot(1)
        group.take_away(lost)
        cluster.hosts[lost].kill()
        boot(1, lost)


@pytest.mark.parametrize("cloud", CLOUDS)
@pytest.mark.parametrize("lack", ["zones", "quota"])
def test_a_cloud_without_capacity_is_named_and_left_empty(new_cluster: Cluster, cloud: type[Group], lack: str) -> None:
    with cloud() as group:
        group.full_zones, group.quota = ({"a", "b", "c"}, 100) if lack == "zones" else (set(), 0)
        cluster = deploy(new_cluster, group, 1)
        cluster.until_said("has no capacity")
        words = {"zones": ["sufficient", "enough resources"], "quota": ["vCPU limit", "QUOTA_EXCEEDED", "Cores quota"]}[lack]
        assert any(word in cluster.run("plan", "explain") for word in words)
        assert group.created >= 3 if lack == "zones" else group.created <= 2, "only another zone is worth another try"
        eventually("nothing is left that the cloud could still create", lambda: not group.running() and not group.instances)


@pytest.mark.parametrize("cloud", [InstanceGroup, ScaleSet])
def test_an_operation_that_fails_late_is_named(new_cluster: Cluster, cloud: type[InstanceGroup | ScaleSet]) -> None:
    with cloud() as group:
        group.late_error = "The condition is too restrictive."
        cluster = deploy(new_cluster, group, 1)
        cluster.until_said("The condition is too restrictive.")
        assert "also sets the replicas" not in cluster.run("plan", "explain")


@pytest.mark.parametrize("cloud, permission", [(InstanceGroup, "compute.instanceGroupManagers.update"),
                                               (ScaleSet, "Microsoft.Compute/virtualMachineScaleSets/write")])
def test_throttling_is_obeyed_and_a_missing_permission_is_named(new_cluster: Cluster, cloud: type[Group], permission: str) -> None:
    with cloud() as group:
        group.retry_after, group.denied = 6, {permission}
        cluster = deploy(new_cluster, group, 1)
        cluster.until_said(f"rejected {permission} with")
        assert group.quiet_until and "grant the voters that permission" in cluster.run("plan", "explain")
        group.denied = set()
        eventually("it goes on by itself", group.running)


def test_groups_that_would_end_instances_without_a_drain_are_rejected(new_cluster: Cluster) -> None:
    with InstanceGroup() as google, ScaleSet() as scale_set:
        google.redistribution, scale_set.mode = "PROACTIVE", "Flexible"
        cluster = new_cluster.start(google.env | scale_set.env)
        cluster.deploy({"min": 2, "max": 2}, regions={"us-east": {"scaler": google.scaler}, "eu-west": {"scaler": scale_set.scaler}}, gpus=1)
        cluster.until_said("redistribution is not NONE")
        cluster.until_said("mode is not Uniform")
        assert not google.created and not scale_set.created


@pytest.mark.parametrize("proof", ["secret", "file", "wrong"])
def test_a_voter_outside_azure_has_an_application(new_cluster: Cluster, tmp_path: Path, proof: str) -> None:
    (tmp_path / "token").write_text(f"{azure.SECRET}\n")
    env = {"secret": {"AZURE_CLIENT_SECRET": azure.SECRET}, "wrong": {"AZURE_CLIENT_SECRET": "hush"},
           "file": {"AZURE_FEDERATED_TOKEN_FILE": str(tmp_path / "token")}}[proof]
    with ScaleSet() as group:
        cluster = deploy(new_cluster, group, 1, env | {"AZURE_TENANT_ID": "tenant", "AZURE_MSI_ENDPOINT": f"{group.url}/absent"})
        if proof == "wrong":
            cluster.until_said("AADSTS7000215")
            assert "hush" not in cluster.run("plan", "explain")
        else:
            eventually("the scale set grows", group.running)


def test_a_cloud_that_fails_is_not_called_the_mistake_of_a_tenant(new_cluster: Cluster) -> None:
    with InstanceGroup() as group:
        group.denied = {"compute.instanceGroupManagers.get"}
        cluster = new_cluster.start(group.env)
        cluster.agent("n1", "eu-west", gpus=1)
        cluster.deploy({"min": 1, "max": 2}, regions={"us-east": {"scaler": group.scaler}, "eu-west": {"min": 1}}, gpus=1)
        cluster.until("eu-west", serving=1)
        chat, key = {"model": "m", "messages": [{"role": "user", "content": "Hi"}]}, cluster.tenant("--regions", "us-east").key
        with request(cluster.edge, "/v1/chat/completions", chat, key=key) as response:
            assert response.status == 503 and response.getheader("retry-after"), response.read()

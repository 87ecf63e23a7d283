"""An Auto Scaling group in moto, which imitates AWS. Its instances are only records: nothing boots."""

import os
import urllib.parse
import urllib.request
from pathlib import Path
from xml.etree import ElementTree

from . import tools
from .processes import Process, free_port
from .waiting import eventually
from .web import get

REGION = "us-east-1"
VERSIONS = {"autoscaling": "2011-01-01", "ec2": "2016-11-15"}


class Aws:
    """A context manager. Voters need the variables in `env`, and `scaler` is the group as a scaler."""

    def __init__(self, group: str = "gpus", maximum: int = 5) -> None:
        self.group, self.maximum, self.port = group, maximum, free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.scaler = {"kind": "aws", "region": REGION, "group": group}
        # With static credentials, nothing asks a metadata service.
        self.env = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_ENDPOINT_URL_AUTO_SCALING": self.url}

    def __enter__(self) -> "Aws":
        # It would otherwise load a thousand machine images.
        env = self.env | {"MOTO_EC2_LOAD_DEFAULT_AMIS": "false"}
        self.process = Process([tools.moto(), "-H", "127.0.0.1", "-p", self.port], Path(os.devnull), env)
        try:
            eventually("moto is up", lambda: get(f"127.0.0.1:{self.port}", "/moto-api/")[0] == 200, 120)
            image = self.call("RegisterImage", "ec2", Name="engine").findtext(".//{*}imageId")
            data = {"LaunchTemplateData.ImageId": image, "LaunchTemplateData.InstanceType": "g5.xlarge"}
            self.call("CreateLaunchTemplate", "ec2", LaunchTemplateName="engine", **data)
            where = {"LaunchTemplate.LaunchTemplateName": "engine", "AvailabilityZones.member.1": f"{REGION}a"}
            self.call("CreateAutoScalingGroup", AutoScalingGroupName=self.group, MinSize=0, MaxSize=self.maximum,
                      DesiredCapacity=0, **where)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.end()

    def call(self, action: str, service: str = "autoscaling", **fields: object) -> ElementTree.Element:
        form = urllib.parse.urlencode({"Action": action, "Version": VERSIONS[service], **fields}).encode()
        # moto takes the service and the region from this header, and checks no signature.
        scope = f"AWS4-HMAC-SHA256 Credential=test/20260101/{REGION}/{service}/aws4_request, SignedHeaders=host, Signature=0"
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(urllib.request.Request(self.url, form, {"Authorization": scope}), timeout=120) as response:
            return ElementTree.parse(response).getroot()

    def describe(self) -> ElementTree.Element:
        return self.call("DescribeAutoScalingGroups", **{"AutoScalingGroupNames.member.1": self.group})

    def desired(self) -> int:
        return int(self.describe().findtext(".//{*}DesiredCapacity", ""))

    def instances(self) -> dict[str, bool]:
        """Their ids, and whether each is protected from scale-in."""
        members = self.describe().iterfind(".//{*}Instances/{*}member")
        return {one.findtext("{*}InstanceId", ""): one.findtext("{*}ProtectedFromScaleIn") == "true" for one in members}

    def set_desired(self, capacity: int) -> None:
        self.call("SetDesiredCapacity", AutoScalingGroupName=self.group, DesiredCapacity=capacity)

    def terminate(self, instance: str) -> None:
        """Like the loss of a spot instance: the group replaces it."""
        self.call("TerminateInstanceInAutoScalingGroup", InstanceId=instance, ShouldDecrementDesiredCapacity="false")

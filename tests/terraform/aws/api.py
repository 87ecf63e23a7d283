"""The API of AWS: moto in this process, with the gaps filled that the modules would fall into."""

import copy
import io
import itertools
import json
import logging
import os
import re
import threading
from functools import cache
from pathlib import Path
from urllib.parse import parse_qsl

from .iam import Call, Iam
from .images import RECORDS

ADDRESS = "198.51.100.2"
# Hosts may only connect to port 443 of the internet.
URL = f"http://{ADDRESS}:443"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "operator", "AWS_SECRET_ACCESS_KEY": "test", "AWS_ENDPOINT_URL": URL}


@cache
def client(service, region="us-east-1"):
    import boto3

    return boto3.Session("operator", "test").client(service, region_name=region, endpoint_url=URL)


class Api:
    """An instance signs with its id as the access key, and may do what the policy of its role allows."""

    def __init__(self, folder: Path, is_healthy):
        (folder / "images.json").write_text(json.dumps(RECORDS))
        os.environ["MOTO_AMIS_PATH"] = str(folder / "images.json")
        from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
        from werkzeug.serving import make_server

        fill_gaps()
        self.is_healthy, self.moto = is_healthy, DomainDispatcherApplication(create_backend_app)
        self.changed, self.one_at_a_time = threading.Event(), threading.Lock()
        self.roles, self.drained, self.iam = {}, set(), Iam(client)
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        threading.Thread(target=make_server(ADDRESS, 443, self.serve, threaded=True).serve_forever, daemon=True).start()

    def serve(self, request, respond):
        from werkzeug import Response

        length = request.get("CONTENT_LENGTH")
        body = request["wsgi.input"].read(int(length)) if length else request["wsgi.input"].read() if request.get(
            "wsgi.input_terminated") else b""
        request["wsgi.input"] = io.BytesIO(body)
        key, _, region, service, *_ = [*request.get("HTTP_AUTHORIZATION", "").partition("Credential=")[2].split("/"), "", "", ""]
        form = dict(parse_qsl(body.decode())) if "urlencoded" in request.get("CONTENT_TYPE", "") else {}
        query, target = dict(parse_qsl(request["QUERY_STRING"], True)), request.get("HTTP_X_AMZ_TARGET", "").rpartition(".")[2]
        call = Call(service, region, request["REQUEST_METHOD"], request["PATH_INFO"], query, form.get("Action", target),
                    json.loads(body) if target else form, body)
        if refusal := self.refusal(key, call):
            kind, text = error_document(service, *refusal[1:])
            return Response(text, refusal[0], content_type=kind)(request, respond)
        if form.get("Action") == "CompleteLifecycleAction":
            self.drained.add(form["InstanceId"])
            respond("200 OK", [("Content-Type", "text/xml")])
            return [b"<CompleteLifecycleActionResponse><CompleteLifecycleActionResult/></CompleteLifecycleActionResponse>"]
        # moto's state has no locks.
        with self.one_at_a_time:
            response = Response.from_app(self.moto, request, buffered=True)
        if form:
            response.set_data(self.amended(form.get("Action"), response.get_data(as_text=True)))
        # moto ignores the tags of a new bucket.
        if b"<CreateBucketConfiguration" in body[:100]:
            tags = [{"Key": key, "Value": value} for key, value in re.findall("<Key>(.*?)</Key><Value>(.*?)</Value>", body.decode())]
            client("s3").put_bucket_tagging(Bucket=request["PATH_INFO"].strip("/"), Tagging={"TagSet": tags})
        if service in ("ec2", "autoscaling", "elasticloadbalancing") and not form["Action"].startswith(("Describe", "Get")):
            self.changed.set()
        return response(request, respond)

    def amended(self, action, text):
        """Where moto's responses differ from those of AWS."""
        if action == "DescribePolicies":
            return text.replace("<PredictiveScalingConfiguration/>", "<Enabled>true</Enabled>")
        if action == "DescribeLaunchTemplateVersions":
            return re.sub("<item><resourceType>launch-template<.*?</tagSet></item>", "", text)
        if action == "DescribeTargetHealth":
            return re.sub("(<Id>(.*?)</Id>.*?<State>)healthy", lambda it: it[0] if self.is_healthy(it[2]) else f"{it[1]}initial", text)
        return text

    def refusal(self, key, call):
        """The status, code and message for a call that AWS rejects and moto would not."""
        if key == "operator":
            return None
        if key not in self.roles:
            return 403, "InvalidClientTokenId", "The security token included in the request is invalid."
        if call.service == "s3":
            home = client("s3").get_bucket_location(Bucket=call.path.split("/")[1])["LocationConstraint"] or "us-east-1"
            if home != call.region:
                return 400, "AuthorizationHeaderMalformed", f"the region '{call.region}' is wrong; expecting '{home}'"
        if message := self.iam.refusal(self.roles[key], key, call):
            return (400, "AccessDeniedException", message) if call.service == "secretsmanager" else (403, "AccessDenied", message)
        if int(capacity := call.fields.get("DesiredCapacity", 0)) < 0:
            return 400, "ValidationError", f"New SetDesiredCapacity value {capacity} is negative."
        if call.action == "SetInstanceProtection":
            id, group = call.fields["InstanceIds.member.1"], call.fields["AutoScalingGroupName"]
            if not client("autoscaling", call.region).describe_auto_scaling_instances(InstanceIds=[id])["AutoScalingInstances"]:
                return 400, "ValidationError", f"The instance {id} is not part of Auto Scaling group {group}."
        # moto says InvalidInput about the deletion of a record that does not exist.
        if call.service == "route53" and b"<Action>DELETE<" in call.body and b"<Name>_" in call.body:
            return 400, "InvalidChangeBatch", "Tried to delete resource record set, but it was not found"
        if call.service == "route53" and b"<IPAddress>192.0.2." in call.body:
            return 400, "InvalidInput", "IPv4 address is forbidden"
        return None


def error_document(service, code, message):
    if service == "secretsmanager":
        return "application/x-amz-json-1.1", json.dumps({"__type": code, "Message": message})
    error = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    return "text/xml", error if service == "s3" else f"<ErrorResponse>{error}</ErrorResponse>"


def fill_gaps():
    from moto.ec2.models import elastic_ip_addresses, instances, launch_templates, security_groups
    from moto.elbv2 import models as elb
    from moto.s3 import models as s3

    # It would hand out loopback addresses.
    numbers = itertools.count(1)
    elastic_ip_addresses.random_ip = lambda: f"203.0.113.{next(numbers)}"

    # It cannot launch a later version of a template that has user data. `Instance` reads the template itself.
    launch_templates.LaunchTemplateVersion.user_data = None

    # It cannot empty a bucket with versions, and forgets the description of a rule between groups.
    s3.FakeDeleteMarker.dispose = lambda *_: None
    security_groups.SecurityGroupRule.description = property(lambda self: (self.ip_range or self.source_group).get("Description"))

    # An interface that an instance was launched with is free again when it has ended.
    terminate = instances.Instance.terminate

    def and_detach(self):
        terminate(self)
        for index, interface in list(self.nics.items()):
            if not interface.delete_on_termination:
                as_it_was = copy.copy(interface)
                self.detach_eni(interface)
                self.nics[index] = as_it_was

    instances.Instance.terminate = and_detach

    create = elb.ELBv2Backend.create_load_balancer

    def with_addresses(self, **given):
        balancer = create(self, **given)
        balancer.allocations = [self.ec2_backend.address_by_allocation([it["AllocationId"]])[0] for it in given["subnet_mappings"]]
        return balancer

    elb.ELBv2Backend.create_load_balancer = with_addresses
    elb.FakeLoadBalancer.availability_zones = property(lambda self: [
        {"SubnetId": subnet.id, "ZoneName": subnet.availability_zone,
         "LoadBalancerAddresses": [{"AllocationId": address.allocation_id, "IpAddress": address.public_ip}]}
        for subnet, address in zip(self.subnets, self.allocations)])

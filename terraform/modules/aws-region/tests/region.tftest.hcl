# tests/terraform/aws applies the usual case. These are the others.
mock_provider "aws" {
  mock_data "aws_availability_zones" {
    defaults = { names = ["eu-west-1a", "eu-west-1b"] }
  }

  mock_data "aws_ec2_instance_type_offerings" {
    defaults = { locations = ["eu-west-1b", "eu-west-1c"] }
  }

  mock_data "aws_ec2_instance_type" {
    defaults = { supported_architectures = ["x86_64"] }
  }

  mock_data "aws_caller_identity" {
    defaults = { account_id = "123456789012" }
  }

  mock_data "aws_partition" {
    defaults = { partition = "aws" }
  }

  mock_data "aws_ami" {
    defaults = {
      architecture          = "x86_64"
      root_device_name      = "/dev/sda1"
      block_device_mappings = [{ device_name = "/dev/sda1", ebs = { volume_size = "25" }, no_device = "", virtual_name = "" }]
    }
  }

  override_data {
    target = data.aws_ec2_instance_type_offerings.voter
    values = { locations = ["eu-west-1a"] }
  }
}

provider "rhumb" {
  secret = "only for this test, but long enough"
}

variables {
  region     = "eu-west-1"
  cidr_block = "10.2.0.0/16"
  cluster_id = "1"
  cluster = {
    version          = "0.1.0"
    ca_certificate   = file("../host/tests/ca.pem")
    voters           = [for i in range(3) : { region = "r${i}", zone = "a", host = "v", roles = ["control-plane"], serial = 0, address = "10.${i}.0.4" }]
    cidr_blocks      = { eu-west-1 = "10.2.0.0/16", us-east-1 = "10.1.0.0/16" }
    egress_addresses = ["198.51.100.9"]
    packages         = { key = "", directory = ".", files = {}, index = {} }
    route53          = [{ zone_id = "Z1", domain = "api.example.com" }]
  }
}

run "a_network_of_yours_with_route_53_and_few_clients" {
  command = plan

  variables {
    client_cidr_blocks = ["192.0.2.0/24"]
    edges              = { settings = { "edge.drain_seconds" = 900 } }
    network = {
      vpc_id             = "vpc-1"
      private_subnet_ids = { eu-west-1a = "subnet-a", eu-west-1b = "subnet-b" }
      public_subnet_ids  = { eu-west-1a = "subnet-c", eu-west-1b = "subnet-d" }
    }
  }

  assert {
    condition     = length(aws_vpc.this) + length(aws_nat_gateway.this) + length(aws_subnet.private) == 0
    error_message = "It makes a network although there is one."
  }

  assert {
    condition     = aws_autoscaling_group.this["gpus"].vpc_zone_identifier == toset(["subnet-b"])
    error_message = "A group may only use zones that offer its instances."
  }

  assert {
    condition = toset([
      for it in aws_vpc_security_group_ingress_rule.this : "${it.from_port} ${it.cidr_ipv4}" if !startswith(coalesce(it.cidr_ipv4, "10."), "10.")
    ]) == toset(["443 192.0.2.0/24", "443 198.51.100.9/32"])
    error_message = "From outside, only clients and the cluster's own checks may come in."
  }

  assert {
    condition = [
      for it in aws_lb_target_group.this["edge"].target_health_state : [it.enable_unhealthy_connection_termination, it.unhealthy_draining_interval]
    ] == [[false, 990]] && tonumber(aws_lb_target_group.this["edge"].deregistration_delay) == 990
    error_message = "The balancer must keep the connections of an edge for as long as that drains."
  }

  assert {
    condition     = aws_lb_listener.this["edge"].tcp_idle_timeout_seconds > 590
    error_message = "The balancer must keep a connection for as long as an edge waits for a response."
  }

  assert {
    condition     = output.store == null && !contains(keys(output.buckets), "store") && length(local.stores) == 0
    error_message = "There must be no store, and no right to one, by default."
  }
}

# tests/terraform/planned.py reads the resources of this run, to hold them against `rhumb host requirements`.
run "a_store" {
  command = plan

  variables {
    zone_count           = 2
    store                = true
    operator_cidr_blocks = ["203.0.113.0/24"]
    metrics_cidr_blocks  = ["10.8.0.0/24"]
    agent_groups         = { gpus = {} }
    cluster              = merge(var.cluster, { route53 = [] })
  }

  override_resource {
    target          = aws_s3_bucket.this["store"]
    override_during = plan
    values          = { id = "rhumb-store-1", arn = "arn:aws:s3:::rhumb-store-1" }
  }

  # With these, the plan has all policies and the ends of all rules.
  override_resource {
    target          = aws_s3_bucket.this["packages"]
    override_during = plan
    values          = { id = "rhumb-packages-1", bucket = "rhumb-packages-1", arn = "arn:aws:s3:::rhumb-packages-1" }
  }

  override_resource {
    target          = aws_s3_bucket.this["weights"]
    override_during = plan
    values          = { id = "rhumb-weights-1", bucket = "rhumb-weights-1", arn = "arn:aws:s3:::rhumb-weights-1" }
  }

  override_resource {
    target          = aws_s3_bucket.this["usage"]
    override_during = plan
    values          = { id = "rhumb-usage-1", bucket = "rhumb-usage-1", arn = "arn:aws:s3:::rhumb-usage-1" }
  }

  override_resource {
    target          = aws_s3_bucket.this["backups"]
    override_during = plan
    values          = { id = "rhumb-backups-1", bucket = "rhumb-backups-1", arn = "arn:aws:s3:::rhumb-backups-1" }
  }

  override_resource {
    target          = aws_kms_key.this
    override_during = plan
    values          = { arn = "arn:aws:kms:eu-west-1:123456789012:key/1" }
  }

  override_resource {
    target          = aws_secretsmanager_secret.voter
    override_during = plan
    values          = { arn = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:voter" }
  }

  override_resource {
    target          = aws_secretsmanager_secret.group
    override_during = plan
    values          = { arn = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:group" }
  }

  override_resource {
    target          = aws_security_group.this["voter"]
    override_during = plan
    values          = { id = "voter" }
  }

  override_resource {
    target          = aws_security_group.this["edge"]
    override_during = plan
    values          = { id = "edge" }
  }

  override_resource {
    target          = aws_security_group.this["agent"]
    override_during = plan
    values          = { id = "agent" }
  }

  override_resource {
    target          = aws_security_group.this["balancer"]
    override_during = plan
    values          = { id = "balancer" }
  }

  assert {
    condition     = output.store == "s3://rhumb-store-1?region=eu-west-1"
    error_message = "Edges of other regions need the bucket's region in its URL."
  }

  assert {
    condition     = aws_s3_bucket_lifecycle_configuration.store[0].rule[0].abort_incomplete_multipart_upload[0].days_after_initiation == 1
    error_message = "A store must not keep the parts of failed uploads."
  }

  assert {
    condition     = !can(aws_s3_bucket_versioning.this["store"].region)
    error_message = "A store must not keep deleted files."
  }

  assert {
    condition     = alltrue([for it in local.statements.voter : contains(it.Action, "s3:AbortMultipartUpload") if contains(it.Action, "s3:PutObject")])
    error_message = "A voter must be able to abort each upload that it can begin."
  }

  assert {
    condition = anytrue([
      for it in local.statements.edge : it.Resource[0] == "arn:aws:s3:::${aws_s3_bucket.this["store"].bucket_prefix}*"
      if contains(it.Action, "s3:DeleteObject")
    ])
    error_message = "Edges must be able to use the stores of all regions."
  }

  assert {
    condition = flatten([
      for it in local.statements.agent : [for action in it.Action : [for arn in it.Resource : "${action} ${arn}"] if startswith(action, "s3:")]
      if can(it.Condition.StringEquals["s3:ResourceAccount"])
    ]) == ["s3:GetObject arn:aws:s3:::${aws_s3_bucket.this["store"].bucket_prefix}*/rhumb-adapters/*"]
    error_message = "Agents must be able to read the adapters in all stores, and nothing else there."
  }

  assert {
    condition = toset(flatten([
      for it in local.statements.agent : it.Resource if contains(it.Action, "s3:PutObject") || contains(it.Action, "s3:DeleteObject")
    ])) == toset(["arn:aws:s3:::rhumb-store-1/rhumb-jobs/*"])
    error_message = "Agents must be able to change only the files of jobs, and only in their own region."
  }
}

run "a_spot_group_beside_one_on_demand" {
  command = plan

  variables {
    zone_count   = 2
    agent_groups = { gpus = {}, gpus-spot = { spot = true } }
  }

  assert {
    condition = output.scalers == {
      gpus      = { kind = "aws", region = "eu-west-1", group = "rhumb-gpus" }
      gpus-spot = { kind = "aws", region = "eu-west-1", group = "rhumb-gpus-spot" }
    }
    error_message = "Each placement needs a group of its own, and a version's `target` finds that of a kind as TARGET-KIND."
  }

  assert {
    condition = {
      for name, it in aws_launch_template.group : name => join(" ", it.instance_market_options[*].market_type)
    } == { edge = "", gpus = "", gpus-spot = "spot" }
    error_message = "Only the spot group may have spot instances."
  }

  assert {
    condition     = length(flatten(aws_launch_template.group["gpus-spot"].instance_market_options[*].spot_options)) == 0
    error_message = "A spot request must keep AWS's defaults: it is made once, has no limit on the price, and ends by termination."
  }

  assert {
    condition = alltrue([
      aws_autoscaling_group.this["gpus-spot"].min_size == 0,
      aws_autoscaling_group.this["gpus-spot"].capacity_rebalance != true,
      contains(aws_autoscaling_group.this["gpus-spot"].suspended_processes, "AZRebalance"),
    ])
    error_message = "AWS must not add or end instances that Rhumb has not asked it to."
  }

  assert {
    condition = alltrue([
      for name in ["gpus", "gpus-spot"] : anytrue([
        for it in local.statements.voter :
        startswith("${local.group_arns}/${output.scalers[name].group}", trimsuffix(it.Resource[0], "*")) &&
        contains([for tag in aws_autoscaling_group.this[name].tag : "${tag.key} ${tag.value}"], "rhumb:scaled-by ${it.Condition.StringEquals["autoscaling:ResourceTag/rhumb:scaled-by"]}")
        if contains(it.Action, "autoscaling:SetDesiredCapacity")
      ])
    ])
    error_message = "Voters must be able to scale both groups."
  }

  assert {
    condition = anytrue([
      for it in local.statements.agent : contains(it.Resource, "${local.group_arns}/rhumb-gpus-spot") if contains(it.Action, "autoscaling:CompleteLifecycleAction")
    ])
    error_message = "A spot host that has drained must be able to let its group go on."
  }
}

run "fewer_zones_than_asked_for_are_rejected" {
  command         = plan
  expect_failures = [data.aws_availability_zones.this]
}

run "hosts_that_could_not_start_are_rejected" {
  command = plan

  variables {
    zone_count   = 2
    voters       = { count = 2 }
    agent_groups = { small = { disk_gib = 20 }, lost = { zone = "eu-west-1a" } }
  }

  expect_failures = [
    data.aws_ec2_instance_type_offerings.voter,
    data.aws_ec2_instance_type_offerings.group["lost"],
    data.aws_ec2_instance_type.group["small"],
  ]
}

run "values_that_only_aws_or_a_host_would_notice_are_rejected" {
  command = plan

  variables {
    zone_count                   = 2
    client_cidr_blocks           = ["192.0.2.7/24"]
    metrics_cidr_blocks          = ["::/0"]
    voters                       = { settings = { snapshot_every = 5000 } }
    edges                        = { settings = { "edge.notice_seconds" = 301 } }
    agent_groups                 = { gpus = { max_size = -1 } }
    ami_id                       = "ubuntu"
    token_serial                 = 0.5
    secrets                      = { region-agent = { HF_TOKEN = "hf_itself" } }
    outbound                     = { own = { cidr_block = "10.2.0.0/24", port = 8000, from = ["edges"] } }
    weights_bucket               = { name = "weights", region = "us-east-1", kms_key_arn = "arn:aws:kms:us-east-1:1:alias/w" }
    usage_bucket                 = { name = "s3://usage", region = "us-east-1", kms_key_arn = "arn:aws:kms:us-east-1:1:key/u" }
    iam_permissions_boundary_arn = "boundary"
    tags                         = { "aws:team" = "sre" }
  }

  expect_failures = [
    var.client_cidr_blocks, var.metrics_cidr_blocks, var.voters, var.edges, var.agent_groups, var.ami_id, var.token_serial, var.secrets,
    var.outbound, var.weights_bucket, var.usage_bucket, var.iam_permissions_boundary_arn, var.tags,
  ]
}

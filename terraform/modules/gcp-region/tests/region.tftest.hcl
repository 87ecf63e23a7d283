mock_provider "google" {
  mock_data "google_compute_zones" {
    defaults = { names = ["us-central1-c", "us-central1-ai1a", "us-central1-a", "us-central1-b"] }
  }

  mock_data "google_compute_machine_types" {
    defaults = { machine_types = [{ name = "offered" }] }
  }

  mock_resource "google_service_account" {
    defaults = { member = "serviceAccount:voter@example.com", email = "voter@example.com" }
  }
}

provider "rhumb" {
  secret = "only for this test, but long enough"
}

# There is no cluster to register them.
override_resource {
  target = module.group["edge"].rhumb_join_token.this
}

override_resource {
  target = module.group["gpus"].rhumb_join_token.this
}

override_resource {
  target = module.group["scaled"].rhumb_join_token.this
}

override_resource {
  target = google_service_account.this["edge"]
  values = { member = "serviceAccount:edge@example.com", email = "edge@example.com", project = "example" }
}

override_resource {
  target = google_service_account.this["agent"]
  values = { member = "serviceAccount:agent@example.com", email = "agent@example.com" }
}

override_data {
  target = data.google_compute_machine_types.group["gpus us-central1-b"]
  values = { machine_types = [] }
}

variables {
  region       = "us-central1"
  cidr_block   = "10.2.0.0/16"
  voters       = { count = 3 }
  agent_groups = { gpus = { size = 2 }, scaled = { max_size = 8, spot = true } }
  other_voters = { europe-west3 = "far@example.iam.gserviceaccount.com" }
  secrets = {
    region-agent  = { HF_TOKEN = "projects/example/secrets/hub" }
    edge          = { RHUMB_SECRET_VLLM = "projects/example/secrets/vllm" }
    control-plane = { RHUMB_OIDC_CLIENT_SECRET = "projects/other/secrets/login" }
  }
  outbound          = { vllm = { cidr_block = "10.9.0.0/24", port = 8000 } }
  backup_recipients = ["age1${join("", [for i in range(58) : "q"])}"]
  cluster_id        = "1"
  cluster = {
    version          = "0.1.0"
    ca_certificate   = file("../host/tests/ca.pem")
    voters           = [for i in range(3) : { region = "r${i}", zone = "a", host = "v", roles = ["control-plane"], serial = 0, address = "10.${i}.0.4" }]
    cidr_blocks      = { us-central1 = "10.2.0.0/16", us-east-1 = "10.1.0.0/16" }
    egress_addresses = ["198.51.100.9"]
    packages         = { key = "", directory = "files", files = { "gcp.py" = "" }, index = { Packages = "p", InRelease = "r" } }
  }
}

run "a_network_of_yours_without_voters_and_with_few_clients" {
  command = plan

  variables {
    network            = { network_id = "projects/p/global/networks/n", subnetwork_id = "projects/p/regions/us-central1/subnetworks/s" }
    voters             = { count = 0 }
    client_cidr_blocks = ["192.0.2.0/24"]
    weights_bucket     = { name = "theirs" }
    usage_bucket       = { name = "shared" }
    edges              = { settings = { "edge.drain_seconds" = 900 } }
  }

  assert {
    condition     = length(google_compute_network.this) + length(google_compute_router_nat.this) == 0 && keys(google_storage_bucket.this) == ["backups", "packages", "usage"]
    error_message = "It makes a network or a bucket although there is one."
  }

  assert {
    condition     = google_compute_firewall.inbound["clients"].source_ranges == toset(["192.0.2.0/24", "198.51.100.9/32"])
    error_message = "Only clients and the cluster's own checks may reach the edges."
  }

  assert {
    condition     = length(output.api_addresses) + length(google_compute_forwarding_rule.voter) == 0
    error_message = "Without voters, there is no admin API and no name server."
  }

  assert {
    condition     = google_storage_bucket_iam_member.voter["weights"].bucket == "theirs" && keys(google_project_iam_member.scaler) == ["europe-west3"]
    error_message = "Voters must read the weights where they are, and only voters that exist may scale."
  }

  assert {
    condition     = google_storage_bucket_iam_member.usage.bucket == "shared" && local.group_settings.edge["edge.usage.export.url"] == "gs://shared/rhumb"
    error_message = "Edges must export to the bucket that all regions share."
  }

  assert {
    condition     = google_compute_region_backend_service.edge.connection_draining_timeout_sec > 15 + 900
    error_message = "The balancer must wait for a longer drain too."
  }
}

run "fewer_zones_than_asked_for_are_rejected" {
  command = plan

  variables {
    zone_count = 4
  }

  expect_failures = [data.google_compute_zones.this]
}

run "bad_input_is_rejected" {
  command = plan

  variables {
    cidr_block           = "10.2.0.1/16"
    operator_cidr_blocks = ["203.0.113.7"]
    agent_groups         = { voter-1 = { size = 1 } }
  }

  expect_failures = [var.cidr_block, var.operator_cidr_blocks, var.agent_groups]
}

run "what_google_or_a_host_would_reject_later_is_rejected_now" {
  command = plan

  variables {
    name                = "google-llm"
    region              = "us-central1-a"
    cidr_block          = "10.2.0.0/30"
    network             = { network_id = "n", subnetwork_id = "s", egress_addresses = ["203.0.113.9/32"] }
    metrics_cidr_blocks = ["10.9.0.0/33"]
    voters              = { disk_gib = 0 }
    edges               = { min_size = 1.5 }
    agent_groups        = { gpus = { size = 1, max_size = 8 } }
    secrets             = { region-agent = { HF_TOKEN = "hf_TheTokenItself" } }
    backup_recipients   = ["AGE-SECRET-KEY-1"]
    other_voters        = { eu = "serviceAccount:a@example.iam.gserviceaccount.com" }
    weights_bucket      = { name = "gs://theirs" }
    outbound            = { vllm = { cidr_block = "10.9.0.7", port = 8000 } }
    token_serial        = -1
    labels              = { Team = "ML" }
  }

  expect_failures = [
    var.name, var.region, var.cidr_block, var.network, var.metrics_cidr_blocks, var.voters, var.edges, var.agent_groups,
    var.secrets, var.backup_recipients, var.other_voters, var.weights_bucket, var.labels, var.outbound, var.token_serial,
  ]
}

run "a_region" {
  # Terraform crashes when a failed assertion prints a whole firewall rule or instance, so these name single attributes.
  assert {
    # A rule without sources is open too.
    condition = toset(flatten([
      for name, it in local.inbound : formatlist("${name} %s", it.ports) if contains(it.networks, "0.0.0.0/0")
    ])) == toset(["clients 443", "dns 53"]) && !can(google_compute_firewall.inbound["api"].name) && !can(google_compute_firewall.inbound["metrics"].name)
    error_message = "Only edges and name servers may be open to the world."
  }

  assert {
    condition = alltrue([
      google_compute_firewall.deny["INGRESS"].priority > google_compute_firewall.inbound["clients"].priority,
      google_compute_firewall.deny["INGRESS"].priority < 1000,
      length(google_compute_firewall.deny["INGRESS"].target_service_accounts) == 3,
    ])
    error_message = "All else must be denied to all hosts, ahead of the network's own rules such as one for SSH."
  }

  assert {
    condition = toset(flatten([
      for name, secret in google_secret_manager_secret.this :
      [for it in google_secret_manager_secret_iam_member.this : "${name} ${regex(":(.*)@", it.member)[0]}" if it.secret_id == secret.id]
    ])) == toset(["voter-1 voter", "voter-2 voter", "voter-3 voter", "edge edge", "gpus agent", "scaled agent"])
    error_message = "Each kind of host may read only its own secrets. Those of voters have the CA's key."
  }

  assert {
    condition     = alltrue([for it in merge(google_secret_manager_secret_version.voter, google_secret_manager_secret_version.group) : it.secret_data == null])
    error_message = "A secret is in the state."
  }

  assert {
    condition     = [for it in output.region.voters : it.zone] == ["us-central1-a", "us-central1-b", "us-central1-c"] && google_compute_instance.voter["voter-2"].zone == "us-central1-b"
    error_message = "Each voter needs an ordinary zone of its own."
  }

  assert {
    condition     = google_compute_region_instance_group_manager.this["gpus"].distribution_policy_zones == toset(["us-central1-a", "us-central1-c"])
    error_message = "A group may only use zones that offer its instances."
  }

  assert {
    condition     = google_compute_forwarding_rule.edge.ip_address != google_compute_forwarding_rule.voter["dns-udp"].ip_address
    error_message = "A name server cannot check edges at an address that is also its own."
  }

  assert {
    condition = (
      strcontains(module.voter["voter-1"].user_data, "${google_compute_forwarding_rule.voter["dns-udp"].ip_address}:53") &&
      strcontains(module.group["edge"].user_data, "0.0.0.0:${one(google_compute_forwarding_rule.edge.ports)}")
    )
    error_message = "Hosts must listen on the balancer's address and port."
  }

  assert {
    condition = (
      toset([for it in google_secret_manager_secret_iam_member.yours : "${basename(it.secret_id)} ${regex(":(.*)@", it.member)[0]}"]) ==
      toset(["hub agent", "vllm edge", "login voter"]) &&
      strcontains(module.group["gpus"].user_data, "https://secretmanager.googleapis.com/v1/projects/example/secrets/hub/versions/latest:access") &&
      strcontains(module.voter["voter-1"].user_data, "secrets/login/") && !strcontains(module.group["edge"].user_data, "secrets/hub/")
    )
    error_message = "Each role must get your secrets for it, and no others."
  }

  assert {
    condition = alltrue([
      google_compute_firewall.engines["INGRESS"].source_service_accounts == toset(["agent@example.com"]),
      google_compute_firewall.engines["INGRESS"].source_ranges == null,
      google_compute_firewall.engines["EGRESS"].destination_ranges == toset([var.cidr_block]),
      alltrue([for it in google_compute_firewall.engines : it.target_service_accounts == toset(["agent@example.com"]) && one(one(it.allow).ports) == "1024-65535"]),
    ])
    error_message = "Agents must reach each other on the ports of engines, and nobody else may."
  }

  assert {
    condition = (
      google_compute_firewall.yours["vllm"].target_service_accounts == toset(["edge@example.com", "voter@example.com"]) &&
      google_compute_firewall.yours["vllm"].priority < google_compute_firewall.deny["EGRESS"].priority
    )
    error_message = "Edges must reach an added server, and so must `rhumb node add` on a voter."
  }

  assert {
    condition = alltrue([
      google_compute_firewall.inbound["own-clients"].source_ranges == toset(values(var.cluster.cidr_blocks)),
      google_compute_firewall.outbound["dns"].target_service_accounts == toset(["voter@example.com"]),
      toset(google_compute_firewall.outbound["dns"].allow[*].protocol) == toset(["tcp", "udp"]),
      length(google_compute_firewall.outbound["internet"].target_service_accounts) == 3,
      startswith(output.shell, "gcloud compute ssh rhumb-us-central1-voter-1 ") && google_compute_firewall.inbound["shell"].source_ranges == toset(["35.235.240.0/20"]),
    ])
    error_message = "An operator needs a shell on a voter, and commands there must reach edges and name servers."
  }

  assert {
    condition = (
      strcontains(module.group["edge"].user_data, "gs://${output.buckets.usage}/rhumb") &&
      strcontains(module.voter["voter-1"].user_data, "gs://${output.buckets.backups}/rhumb") &&
      google_storage_bucket_iam_member.usage.bucket == output.buckets.usage &&
      google_storage_bucket_iam_member.voter["backups"].bucket == output.buckets.backups &&
      google_storage_bucket.this["backups"].soft_delete_policy[0].retention_duration_seconds == 30 * 24 * 3600
    )
    error_message = "Edges must export usage, and voters take backups, to buckets that they may write but not empty for good."
  }

  assert {
    condition = (
      output.scalers == { scaled = { kind = "gcp", project = "example", region = "us-central1", group = "rhumb-scaled" } } &&
      toset(values(google_project_iam_member.scaler)[*].member) == toset(["serviceAccount:voter@example.com", "serviceAccount:far@example.iam.gserviceaccount.com"]) &&
      local.groups["scaled"].size == null && google_compute_region_instance_group_manager.this["gpus"].target_size == 2
    )
    error_message = "The size of a scaled group must be up to the voters of all regions, and not to Terraform."
  }

  assert {
    condition = {
      for name, it in module.group : name =>
      jsondecode(one([for file in yamldecode(it.user_data).write_files : file.content if file.path == "/etc/rhumb-boot.json"])).commands.name != null
    } == { edge = false, gpus = false, scaled = true }
    error_message = "Hosts that the scaler must recognise join under the id of their instance, and the others keep their names."
  }

  assert {
    condition = alltrue([
      local.group_settings.edge["edge.drain_seconds"] > 590,
      local.stop_seconds.edge > local.group_settings.edge["edge.notice_seconds"] + local.group_settings.edge["edge.drain_seconds"],
      google_compute_region_backend_service.edge.connection_draining_timeout_sec > local.stop_seconds.edge + 10,
      google_compute_router_nat.this[0].tcp_established_idle_timeout_sec > 590,
    ])
    error_message = "An edge waits 590 s for a response. Neither its drain, nor systemd, nor the balancer, nor the NAT may cut that short."
  }

  assert {
    condition = alltrue([
      strcontains(module.group["edge"].user_data, "rhumb-gcp deletion https://compute.googleapis.com/compute/v1/projects/example/regions/us-central1/instanceGroupManagers/${google_compute_region_instance_group_manager.this["edge"].name}"),
      strcontains(module.group["gpus"].user_data, "ExecStart=/usr/local/sbin/rhumb-gcp maintenance"),
      strcontains(module.group["scaled"].user_data, "TimeoutStopSec=20s"),
    ])
    error_message = "Each host must drain within the notice that it gets."
  }
}

run "changes_leave_voters_alone" {
  command = plan

  variables {
    image  = "projects/p/global/images/newer"
    voters = { count = 3, instance_type = "n4-standard-4", disk_type = "hyperdisk-balanced", settings = { "dns.responses_per_second" = 9 } }
  }

  assert {
    condition = alltrue([
      google_compute_instance.voter["voter-1"].machine_type == "n2-standard-2",
      google_compute_instance.voter["voter-1"].boot_disk[0].initialize_params[0].image != var.image,
      google_compute_instance.voter["voter-1"].metadata.user-data != module.voter["voter-1"].user_data,
      google_compute_disk.voter["voter-1"].type == "pd-balanced",
    ])
    error_message = "Terraform would restart or replace voters."
  }
}

run "a_spot_group_beside_one_on_demand" {
  command = plan

  variables {
    agent_groups = { gpus = { size = 2 }, scaled = { max_size = 8 }, scaled-spot = { max_size = 8, spot = true } }
  }

  assert {
    condition = output.scalers == {
      scaled      = { kind = "gcp", project = "example", region = "us-central1", group = "rhumb-scaled" }
      scaled-spot = { kind = "gcp", project = "example", region = "us-central1", group = "rhumb-scaled-spot" }
    }
    error_message = "Each placement needs a group of its own, and a version's `target` finds that of a kind as TARGET-KIND."
  }

  assert {
    condition = {
      for name, it in google_compute_region_instance_template.group : name => it.scheduling[0].provisioning_model
    } == { edge = "STANDARD", gpus = "STANDARD", scaled = "STANDARD", scaled-spot = "SPOT" }
    error_message = "Only the spot group may have spot instances."
  }

  assert {
    condition = [
      for it in google_compute_region_instance_template.group["scaled-spot"].scheduling :
      [it.preemptible, it.automatic_restart, it.on_host_maintenance, it.instance_termination_action]
    ] == [[true, false, "TERMINATE", "STOP"]]
    error_message = "Google accepts no other scheduling for the spot instances of a group."
  }

  assert {
    condition = alltrue([
      google_compute_region_instance_group_manager.this["scaled-spot"].distribution_policy_target_shape == "BALANCED",
      google_compute_region_instance_group_manager.this["scaled-spot"].update_policy[0].instance_redistribution_type == "NONE",
      length(google_compute_region_instance_group_manager.this["scaled-spot"].auto_healing_policies) == 0,
    ])
    error_message = "Spot instances must go to the zones that have some, and Google must not move or replace one that runs."
  }
}

# tests/terraform/planned.py reads the resources of this run, to hold them against `rhumb host requirements`.
run "a_store" {
  variables {
    store                = true
    operator_cidr_blocks = ["203.0.113.0/24"]
    metrics_cidr_blocks  = ["10.8.0.0/24"]
    other_edges          = { europe-west3 = "far-edge@example.iam.gserviceaccount.com" }
    other_agents         = { europe-west3 = "far-agent@example.iam.gserviceaccount.com" }
  }

  assert {
    condition     = run.a_region.store == null && output.store == "gs://${output.buckets.store}"
    error_message = "There must be a store only on request."
  }

  assert {
    condition = (
      google_storage_bucket.this["store"].soft_delete_policy[0].retention_duration_seconds == 0 &&
      one(one(google_storage_bucket.this["store"].lifecycle_rule).action).type == "AbortIncompleteMultipartUpload"
    )
    error_message = "A store must keep neither deleted files nor the parts of failed uploads."
  }

  assert {
    condition = (
      toset([for it in google_storage_bucket_iam_member.store : it.member if it.bucket == output.buckets.store]) ==
      toset(["serviceAccount:edge@example.com", "serviceAccount:far-edge@example.iam.gserviceaccount.com"])
    )
    error_message = "The edges of all regions, and no other hosts, must be able to use the store."
  }

  assert {
    condition = toset([
      for it in google_storage_bucket_iam_member.adapters : it.member
      if strcontains(one(it.condition).expression, "/buckets/${output.buckets.store}/objects/rhumb-adapters/")
    ]) == toset(["serviceAccount:${output.service_accounts.agent}", "serviceAccount:${var.other_agents.europe-west3}"])
    error_message = "The agents of all regions must be able to read adapters."
  }

  assert {
    condition = (
      toset([for it in google_storage_managed_folder_iam_member.jobs : it.member if it.managed_folder == "rhumb-jobs/"]) ==
      toset(formatlist("serviceAccount:%s", [output.service_accounts.agent, output.service_accounts.voter, var.other_voters.europe-west3]))
    )
    error_message = "This region's agents and all voters, but no agents of other regions, must be able to use the files of jobs."
  }
}

mock_provider "google" {
  mock_data "google_compute_zones" {
    defaults = { names = ["us-central1-c", "us-central1-ai1a", "us-central1-a", "us-central1-b"] }
  }

  mock_data "google_compute_machine_types" {
    defaults = { machine_types = [{ name = "offered" }] }
  }

  mock_resource "google_service_account" {
    defaults = { member = "serviceAccount:voter@example.com" }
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
  target = google_service_account.this["edge"]
  values = { member = "serviceAccount:edge@example.com" }
}

override_resource {
  target = google_service_account.this["agent"]
  values = { member = "serviceAccount:agent@example.com" }
}

override_data {
  target = data.google_compute_machine_types.group["gpus us-central1-b"]
  values = { machine_types = [] }
}

variables {
  region       = "us-central1"
  cidr_block   = "10.2.0.0/16"
  voters       = { count = 3 }
  agent_groups = { gpus = { size = 2 } }
  cluster_id   = "1"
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
  }

  assert {
    condition     = length(google_compute_network.this) + length(google_compute_router_nat.this) == 0 && keys(google_storage_bucket.this) == ["packages"]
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
    ])) == toset(["voter-1 voter", "voter-2 voter", "voter-3 voter", "edge edge", "gpus agent"])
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

locals {
  voters = flatten([
    for region in var.regions : [for voter in region.voters : merge(voter, { region = region.name })]
  ])
}

resource "rhumb_authority" "this" {}

resource "rhumb_package_index" "this" {
  directory = var.packages_directory

  lifecycle {
    postcondition {
      condition     = contains(self.versions, var.rhumb_version)
      error_message = "${var.packages_directory} has no package of version ${var.rhumb_version}, only ${join(", ", self.versions)}."
    }
  }
}

# The founding has registered those of the first voters. This renews them, and admits later voters.
resource "rhumb_join_token" "voter" {
  for_each = { for voter in local.voters : "${voter.region}/${voter.host}" => voter }

  region = each.value.region
  zone   = each.value.zone
  host   = each.value.host
  roles  = each.value.roles
  serial = each.value.serial

  # This also makes it wait for the instances.
  lifecycle {
    precondition {
      condition     = contains(keys(var.voter_instances), each.key)
      error_message = "`voter_instances` lacks ${each.key}."
    }
  }
}

# Stops a plan that replaces several voters at once, and waits for the founding, for a new voter, and for an upgrade.
resource "rhumb_cluster" "this" {
  version               = var.rhumb_version
  voters                = var.voter_instances
  raise_cluster_version = var.raise_cluster_version

  depends_on = [rhumb_join_token.voter]
}

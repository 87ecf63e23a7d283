# One small region without GPUs, to try Rhumb or to route to servers that run elsewhere. It has no backups, and
# `terraform destroy` deletes its data.

provider "aws" {
  region = "us-east-1"
}

provider "rhumb" {
  addresses = module.us.api_addresses
  secret    = module.global.secret
}

module "global" {
  source = "../../modules/aws-global"

  domain             = var.domain
  zone_id            = var.zone_id
  rhumb_version      = var.rhumb_version
  packages_directory = "${path.root}/packages"

  regions         = [module.us.region]
  voter_instances = module.us.voter_instances
}

module "us" {
  source = "../../modules/aws-region"

  region     = "us-east-1"
  cidr_block = "10.1.0.0/16"
  cluster    = module.global.cluster
  cluster_id = module.global.cluster_id

  voters       = { count = 3, instance_type = "t3.small", disk_gib = 10 }
  edges        = { min_size = 1, max_size = 2, instance_type = "t3.small", disk_gib = 20 }
  agent_groups = { cpus = { gpu = false, instance_type = "c7i.large", max_size = 2, disk_gib = 20 } }

  operator_cidr_blocks = var.operator_cidr_blocks
  nat_gateway_count    = 1
  deletion_protection  = false
}

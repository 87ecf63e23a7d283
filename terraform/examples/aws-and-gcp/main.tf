# A region on AWS and one on Google Cloud behind one name, joined by a VPN. The README of `gcp-region` says how to
# prepare the project. This example was validated, but never applied to either cloud.
#
# All three voters are on AWS. One of two clouds always has the majority, and only a leader on AWS has the credentials
# to scale its GPU groups and to take backups. While AWS is down, Route 53 sends all clients to Google Cloud, which
# goes on serving.
#
# Agents can read only their own cloud's bucket, so add models from Hugging Face, or upload them.

locals {
  aws_region = "us-east-1"
  gcp_region = "europe-west3"

  # Before `terraform destroy`, set this to false and apply.
  deletion_protection = true
}

provider "aws" {
  region = local.aws_region
}

provider "google" {
  project = var.gcp_project
  region  = local.gcp_region
}

provider "rhumb" {
  addresses = module.aws.api_addresses
  secret    = module.global.secret
}

module "global" {
  source = "../../modules/aws-global"

  domain             = var.domain
  zone_id            = var.zone_id
  dns                = "route53"
  rhumb_version      = var.rhumb_version
  packages_directory = "${path.root}/packages"

  regions         = [module.aws.region, module.gcp.region]
  voter_instances = merge(module.aws.voter_instances, module.gcp.voter_instances)
}

module "aws" {
  source = "../../modules/aws-region"

  region     = local.aws_region
  cidr_block = "10.1.0.0/16"
  cluster    = module.global.cluster
  cluster_id = module.global.cluster_id

  voters = { count = 3 }

  operator_cidr_blocks = var.operator_cidr_blocks
  backup_recipients    = var.backup_recipients
  deletion_protection  = local.deletion_protection
}

module "gcp" {
  source = "../../modules/gcp-region"

  region     = local.gcp_region
  cidr_block = "10.2.0.0/16"
  cluster    = module.global.cluster
  cluster_id = module.global.cluster_id

  voters       = { count = 0 }
  agent_groups = { gpus = { size = 1 } }

  deletion_protection = local.deletion_protection
}

# Three regions behind one name. Each has a voter, two edges, and a group of GPU hosts that is empty until a deployment
# needs it. docs/tasks/terraform.md has the commands.

locals {
  # Before `terraform destroy`, set this to false and apply.
  deletion_protection = true
}

# This region keeps the cluster's secret.
provider "aws" {
  region = "us-east-1"
}

provider "rhumb" {
  addresses = concat(module.us.api_addresses, module.eu.api_addresses, module.ap.api_addresses)
  secret    = module.global.secret
}

module "global" {
  source = "../../modules/aws-global"

  domain             = var.domain
  zone_id            = var.zone_id
  rhumb_version      = var.rhumb_version
  packages_directory = "${path.root}/packages"

  regions         = [module.us.region, module.eu.region, module.ap.region]
  voter_instances = merge(module.us.voter_instances, module.eu.voter_instances, module.ap.voter_instances)
}

module "us" {
  source = "../../modules/aws-region"

  region     = "us-east-1"
  cidr_block = "10.1.0.0/16"
  cluster    = module.global.cluster
  cluster_id = module.global.cluster_id

  operator_cidr_blocks = var.operator_cidr_blocks
  backup_recipients    = var.backup_recipients
  deletion_protection  = local.deletion_protection
  store                = var.stores
}

module "eu" {
  source = "../../modules/aws-region"

  region     = "eu-central-1"
  cidr_block = "10.2.0.0/16"
  cluster    = module.global.cluster
  cluster_id = module.global.cluster_id

  operator_cidr_blocks = var.operator_cidr_blocks
  backup_recipients    = var.backup_recipients
  deletion_protection  = local.deletion_protection
  store                = var.stores
  weights_bucket       = module.us.weights_bucket
  usage_bucket         = module.us.usage_bucket
}

module "ap" {
  source = "../../modules/aws-region"

  region     = "ap-south-1"
  cidr_block = "10.3.0.0/16"
  cluster    = module.global.cluster
  cluster_id = module.global.cluster_id

  operator_cidr_blocks = var.operator_cidr_blocks
  backup_recipients    = var.backup_recipients
  deletion_protection  = local.deletion_protection
  store                = var.stores
  weights_bucket       = module.us.weights_bucket
  usage_bucket         = module.us.usage_bucket
}

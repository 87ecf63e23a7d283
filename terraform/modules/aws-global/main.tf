locals {
  tags = merge(var.tags, { "rhumb:cluster" = var.name })
}

module "cluster" {
  source = "../cluster"

  rhumb_version         = var.rhumb_version
  packages_directory    = var.packages_directory
  raise_cluster_version = var.raise_cluster_version
  regions               = var.regions
  voter_instances       = var.voter_instances

  depends_on = [aws_route.peer]
}

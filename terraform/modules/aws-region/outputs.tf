output "region" {
  description = "For `regions` of the module `aws-global` or `cluster`."
  value = {
    name             = var.region
    cidr_block       = var.cidr_block
    egress_addresses = local.network.egress_addresses
    public_addresses = local.public_addresses
    aws              = { vpc_id = local.network.vpc_id, route_table_ids = local.network.route_table_ids }
    voters = [
      for host, zone in local.voters : {
        host    = host
        zone    = zone
        address = aws_network_interface.voter[host].private_ip
        roles   = local.voter_roles
        serial  = var.token_serial
      }
    ]
  }
}

output "voter_instances" {
  description = "For `voter_instances` of the same module."
  value       = { for host, it in aws_volume_attachment.voter : "${var.region}/${host}" => "${it.instance_id} ${it.volume_id}" }

  # Terraform reaches the cluster through these, until it has destroyed all that is in it.
  depends_on = [
    aws_lb_listener.this,
    aws_lb_target_group_attachment.voter,
    aws_vpc_security_group_ingress_rule.this,
    aws_vpc_security_group_egress_rule.this,
    aws_vpc_endpoint.s3,
  ]
}

output "api_addresses" {
  description = "The address of the admin API, if this region has a voter."
  value       = var.voters.count > 0 ? ["${lower(aws_lb.this.dns_name)}:7000"] : []
}

output "voter_instance_ids" {
  description = "For `aws ssm start-session --target`."
  value       = [for it in aws_instance.voter : it.id]
}

output "scalers" {
  description = "For each group of agents without a fixed `size`, the `scaler` of a deployment's placement."
  value       = { for name in local.scaled_groups : name => { kind = "aws", region = var.region, group = aws_autoscaling_group.this[name].name } }
}

output "load_balancer" {
  description = "Its ARN, DNS name and hosted zone."
  value       = { arn = aws_lb.this.arn, dns_name = aws_lb.this.dns_name, zone_id = aws_lb.this.zone_id }
}

output "weights_bucket" {
  description = "The bucket of models, which agents and voters may read. Pass it to the other regions."
  value       = local.weights_bucket
}

output "usage_bucket" {
  description = "The bucket to which edges export usage records. Pass it to the other regions."
  value       = local.usage_bucket
}

output "store" {
  description = "With `store`, the URL for `rhumb region set --store`."
  value       = var.store ? "s3://${aws_s3_bucket.this["store"].id}?region=${var.region}" : null

  # Edges use a store as soon as their region names it.
  depends_on = [aws_s3_bucket_server_side_encryption_configuration.this, aws_iam_role_policy.this]
}

output "buckets" {
  description = "The names of this region's buckets, by purpose."
  value       = { for name, it in aws_s3_bucket.this : name => it.id }
}

output "security_group_ids" {
  description = "By kind of host, for rules of your own, such as from edges to your servers."
  value       = { for kind, it in aws_security_group.this : kind => it.id }
}

output "role_names" {
  description = "The IAM roles by kind of host, for policies of your own."
  value       = { for kind, it in aws_iam_role.this : kind => it.name }
}

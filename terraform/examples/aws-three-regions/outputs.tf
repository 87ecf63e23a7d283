output "endpoint" {
  description = "The `base_url` for clients."
  value       = module.global.endpoint
}

output "delegation" {
  description = "Without `zone_id`, the records that the zone above the name needs."
  value       = module.global.delegation
}

output "api_addresses" {
  description = "For `RHUMB_API_ADDRESS` of other configurations and programs."
  value       = join(",", concat(module.us.api_addresses, module.eu.api_addresses, module.ap.api_addresses))
}

output "ca_certificate" {
  description = "For the file that their `RHUMB_API_CA_FILE` names."
  value       = module.global.ca_certificate
}

output "weights_bucket" {
  description = "Where agents can read models."
  value       = "s3://${module.us.weights_bucket.name}"
}

output "usage_bucket" {
  description = "Where edges export usage records."
  value       = "s3://${module.us.usage_bucket.name}/rhumb"
}

output "set_stores" {
  description = "With `stores`, the commands that put them to use. Run them in the shell of a voter."
  value = !var.stores ? null : join("\n", [
    for name, url in { (module.us.region.name) = module.us.store, (module.eu.region.name) = module.eu.store, (module.ap.region.name) = module.ap.store } :
    "sudo rhumb region set ${name} --store '${url}'"
  ])
}

output "shell" {
  description = "Opens a shell on a voter, where `sudo rhumb login` makes you an admin."
  value       = "aws ssm start-session --region ${module.us.region.name} --target ${module.us.voter_instance_ids[0]}"
}

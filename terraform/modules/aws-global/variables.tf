variable "name" {
  description = "The name of the cluster, as in its regions."
  type        = string
  default     = "rhumb"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", var.name))
    error_message = "The name must have at most 16 lower-case letters, digits and hyphens, and begin with a letter."
  }
}

variable "rhumb_version" {
  description = "The version of the package. A change upgrades the hosts, one at a time."
  type        = string
}

variable "packages_directory" {
  description = "A directory with the Debian packages of `make packages`. Keep the one that hosts run: an upgrade needs it to roll back."
  type        = string
}

variable "raise_cluster_version" {
  description = "Use the formats of the new release once all hosts run it. There is no rollback after that."
  type        = bool
  default     = false
}

variable "regions" {
  description = "The output `region` of each region's module, in any cloud. Those on AWS are peered; connect the others yourself."
  type = list(object({
    name             = string
    cidr_block       = string
    egress_addresses = optional(list(string), [])
    public_addresses = optional(list(string), [])
    aws              = optional(object({ vpc_id = string, route_table_ids = list(string) }))
    voters           = list(object({ host = string, zone = string, address = string, roles = set(string), serial = optional(number, 0) }))
  }))
}

variable "voter_instances" {
  description = "The outputs `voter_instances` of all regions, merged."
  type        = map(string)
}

variable "domain" {
  description = "The one name that clients use, such as `api.example.com`."
  type        = string

  validation {
    condition     = can(regex("^([a-z0-9]([a-z0-9-]*[a-z0-9])?\\.)+[a-z][a-z0-9-]*$", var.domain))
    error_message = "This must be a host name in lower case, without a dot at its end."
  }

  validation {
    condition     = length(var.domain) <= 180 && !can(regex("[^.]{64}", "ns-${var.domain}"))
    error_message = "The name may have 180 characters, its first label 60, and the others 63."
  }
}

variable "zone_id" {
  description = "The Route 53 zone above `domain`. Without it, add the output `delegation` to that zone wherever it is."
  type        = string
  default     = null

  validation {
    condition     = var.zone_id == null || can(regex("^(/hostedzone/)?[A-Z0-9]+$", var.zone_id))
    error_message = "This must be the id of a hosted zone, such as Z0123456789ABCDEFGHIJ, not its name."
  }
}

variable "dns" {
  description = "Who answers for `domain`: `rhumb` with its own name servers, or `route53` with records that the leader keeps current."
  type        = string
  default     = "rhumb"

  validation {
    condition     = var.dns == "rhumb" || var.dns == "route53" && var.zone_id != null
    error_message = "This must be `rhumb`, or `route53` with a `zone_id`."
  }

  validation {
    condition     = var.dns == "rhumb" || alltrue([for it in var.regions : it.aws != null || length(it.voters) == 0])
    error_message = "With `route53`, all voters must be on AWS, because any of them may have to change the zone."
  }
}

variable "residency" {
  description = "Names that only lead to some regions: `{ eu = [\"eu-west-1\"] }` adds `eu.api.example.com`."
  type        = map(set(string))
  default     = null

  validation {
    condition     = alltrue([for label in keys(coalesce(var.residency, {})) : can(regex("^[a-z]([a-z0-9-]{0,30}[a-z0-9])?$", label)) && !contains(["ns", "edges"], label)])
    error_message = "Each key must be one label of at most 32 lower-case letters, digits and hyphens, and neither `ns` nor `edges`."
  }

  validation {
    condition     = alltrue([for it in values(coalesce(var.residency, {})) : length(it) > 0])
    error_message = "Each name needs a region."
  }
}

variable "acme" {
  description = "The CA of the certificate for clients. Ordering one accepts its terms. With `null`, use `rhumb domain tls add`."
  type        = object({ directory = optional(string, "letsencrypt"), contact = optional(string), directory_ca = optional(string) })
  default     = {}

  validation {
    condition     = alltrue([for it in var.acme[*] : can(regex("^(letsencrypt(-staging)?$|https://)", it.directory))])
    error_message = "`directory` must be letsencrypt, letsencrypt-staging or an https:// URL."
  }
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}
}

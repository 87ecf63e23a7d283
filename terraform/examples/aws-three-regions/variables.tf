variable "domain" {
  description = "The one name that clients use, such as api.example.com."
  type        = string
}

variable "zone_id" {
  description = "The Route 53 zone above that name. Without it, add the output `delegation` to that zone wherever it is."
  type        = string
  default     = null
}

variable "rhumb_version" {
  description = "The version of a package in ./packages. A change upgrades the hosts, one at a time."
  type        = string
}

variable "operator_cidr_blocks" {
  description = "Who may call the admin API. This machine must be among them."
  type        = set(string)

  validation {
    condition     = length(var.operator_cidr_blocks) > 0
    error_message = "Terraform must reach the admin API, so give the public address of this machine."
  }
}

variable "backup_recipients" {
  description = "Public keys of `age-keygen`, for which backups are encrypted."
  type        = list(string)
}

variable "stores" {
  description = "Give each region a bucket for tenants' files and batches."
  type        = bool
  default     = false
}

variable "name" {
  description = "The name of the cluster, and the prefix of all resources."
  type        = string
  default     = "rhumb"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", var.name))
    error_message = "The name must have at most 16 lower-case letters, digits and hyphens, and begin with a letter."
  }
}

variable "region" {
  description = "The Azure region, such as `germanywestcentral`. It needs availability zones."
  type        = string

  validation {
    condition     = can(regex("^[a-z][a-z0-9]*$", var.region))
    error_message = "This must be the short name of a region, such as westeurope."
  }
}

variable "cluster" {
  description = "The output `cluster` of the module `aws-global` or `cluster`."
  type        = any
}

variable "cluster_id" {
  description = "The output `cluster_id` of the same module."
  type        = string
}

variable "cidr_block" {
  description = "The addresses of the virtual network. They must not overlap with those of another region."
  type        = string

  validation {
    condition     = can(cidrnetmask(var.cidr_block)) && try(cidrsubnet(var.cidr_block, 0, 0), "") == var.cidr_block
    error_message = "This must be an IPv4 network, such as 10.1.0.0/16."
  }

  validation {
    condition     = var.network != null || can(regex("/(1[6-9]|2[0-4])$", var.cidr_block))
    error_message = "A new virtual network needs a prefix from /16 to /24."
  }
}

variable "network" {
  description = "A virtual network of yours, and a subnet that has a way out to ports 80 and 443. If the subnet has a security group, it must admit all that `firewall.tf` does."
  type = object({
    virtual_network_id = string
    subnet_id          = string
    egress_addresses   = optional(list(string), [])
  })
  default = null

  validation {
    condition     = alltrue([for it in try(var.network.egress_addresses, []) : can(cidrnetmask("${it}/32"))])
    error_message = "The `egress_addresses` must be IPv4 addresses without a prefix, such as 203.0.113.9."
  }
}

variable "zone_count" {
  description = "How many availability zones the hosts are spread over."
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 2, 3], var.zone_count)
    error_message = "A region spans 1 to 3 zones."
  }
}

variable "client_cidr_blocks" {
  description = "Who may send requests, on port 443."
  type        = set(string)
  default     = ["0.0.0.0/0"]

  validation {
    condition     = alltrue([for it in var.client_cidr_blocks : can(cidrnetmask(it))])
    error_message = "These must be IPv4 networks, such as 203.0.113.0/24."
  }

  validation {
    # Two networks overlap if they are equal at the shorter of their prefixes.
    condition = try(alltrue([
      for pair in setproduct(var.client_cidr_blocks, var.client_cidr_blocks) : pair[0] == pair[1] || length(distinct([
        for it in pair : cidrhost("${cidrhost(it, 0)}/${min([for it in pair : split("/", it)[1]]...)}", 0)
      ])) == 2
    ]), true)
    error_message = "Azure rejects networks that overlap. Leave out the smaller one."
  }
}

variable "operator_cidr_blocks" {
  description = "Who may call the admin API, on port 7000. Terraform itself must be among them."
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.operator_cidr_blocks : can(cidrnetmask(it))])
    error_message = "These must be IPv4 networks, such as 203.0.113.7/32."
  }

  validation {
    # Two networks overlap if they are equal at the shorter of their prefixes.
    condition = try(alltrue([
      for pair in setproduct(var.operator_cidr_blocks, var.operator_cidr_blocks) : pair[0] == pair[1] || length(distinct([
        for it in pair : cidrhost("${cidrhost(it, 0)}/${min([for it in pair : split("/", it)[1]]...)}", 0)
      ])) == 2
    ]), true)
    error_message = "Azure rejects networks that overlap. Leave out the smaller one."
  }
}

variable "metrics_cidr_blocks" {
  description = "Who may read `/metrics` of the hosts, which needs no credentials."
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.metrics_cidr_blocks : can(cidrhost(it, 0)) || can(cidrhost("${it}/32", 0))])
    error_message = "These must be networks, such as 10.9.0.0/24."
  }

  validation {
    # Two networks overlap if they are equal at the shorter of their prefixes.
    condition = try(alltrue([
      for pair in setproduct(var.metrics_cidr_blocks, var.metrics_cidr_blocks) : pair[0] == pair[1] || length(distinct([
        for it in pair : cidrhost("${cidrhost(it, 0)}/${min([for it in pair : split("/", it)[1]]...)}", 0)
      ])) == 2
    ]), true)
    error_message = "Azure rejects networks that overlap. Leave out the smaller one."
  }
}

variable "voters" {
  description = "Voters, which are also the name servers. All regions together need 3 or 5. A change of type, image or settings reaches a voter when you replace it."
  type = object({
    count         = optional(number, 1)
    instance_type = optional(string, "Standard_D2s_v5")
    disk_gib      = optional(number, 50)
    settings      = optional(any, {})
  })
  default = {}

  validation {
    condition     = contains([0, 1, 2, 3, 4, 5], var.voters.count)
    error_message = "A region has 0 to 5 voters."
  }

  validation {
    condition     = try(alltrue([for name, value in var.voters.settings : can(regex("^(control-plane|dns)\\..", name)) && !can(keys(value))]), false)
    error_message = "Write each setting with its role and its whole path, such as `{ \"control-plane.backup.keep\" = 60 }`."
  }

  validation {
    condition     = !can(regex("_v[6-9]$", var.voters.instance_type))
    error_message = "A voter finds its disk by SCSI, which sizes from v6 on do not have."
  }

  validation {
    condition     = alltrue([for it in [var.voters.disk_gib] : it >= 1 && it <= 32767 && it == floor(it)])
    error_message = "The `disk_gib` of voters must be a whole number from 1 to 32767."
  }
}

variable "edges" {
  description = "The scale set of edges, which follows their CPU load. Changes reach new instances."
  type = object({
    min_size      = optional(number, 2)
    max_size      = optional(number, 10)
    instance_type = optional(string, "Standard_D2s_v5")
    disk_gib      = optional(number, 32)
    settings      = optional(any, {})
  })
  default = {}

  validation {
    condition     = var.edges.min_size >= 1 && var.edges.max_size >= var.edges.min_size
    error_message = "A region needs an edge, and `max_size` must be at least `min_size`."
  }

  validation {
    condition     = try(alltrue([for name, value in var.edges.settings : can(regex("^edge\\..", name)) && !can(keys(value))]), false)
    error_message = "Write each setting with its role and its whole path, such as `{ \"edge.quota.redis\" = \"redis://10.1.0.20\" }`."
  }

  validation {
    condition = alltrue([
      for name, range in { notice = [0, 300], drain = [1, 3600] } :
      alltrue([for it in [try(var.edges.settings["edge.${name}_seconds"], range[0])] : try(it == floor(it) && it >= range[0] && it <= range[1], false)])
    ])
    error_message = "`edge.notice_seconds` must be a whole number from 0 to 300, and `edge.drain_seconds` from 1 to 3600."
  }

  validation {
    condition     = alltrue([for it in [var.edges.min_size, var.edges.max_size] : it >= 1 && it <= 1000 && it == floor(it)])
    error_message = "The sizes of the scale set must be whole numbers up to 1000."
  }
}

variable "agent_groups" {
  description = "Scale sets of agents. Rhumb scales one with a `max_size` for one placement of a deployment, whose `max` must not exceed it. One with a `size` keeps that, and the planner places replicas on its agents. Give `zones`, such as `[\"2\", \"3\"]`, if some lack the type. With `spot = true`, a group has only spot instances, so a fallback on demand is a second group. With `gpu = false`, hosts have no driver and only the built-in engine."
  type = map(object({
    max_size      = optional(number)
    size          = optional(number)
    instance_type = optional(string, "Standard_NC24ads_A100_v4")
    gpu           = optional(bool, true)
    spot          = optional(bool, false)
    image         = optional(string)
    zones         = optional(set(string))
    disk_gib      = optional(number, 300)
    engine = optional(
      object({ kind = string, pip = optional(list(string), []), command = list(string), accelerator = optional(string, "nvidia") }),
      { kind = "vllm", pip = ["vllm==0.32.0"], command = ["vllm", "serve"] },
    )
    labels = optional(map(string), {})
  }))
  default = {}

  validation {
    condition     = alltrue([for name in keys(var.agent_groups) : can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", name)) && !can(regex("^(edge$|voter-)", name))])
    error_message = "The name of a group must have at most 16 lower-case letters, digits and hyphens, and must not be `edge` or begin with `voter-`."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : (it.size == null) != (it.max_size == null)])
    error_message = "Give each group either `max_size`, so that Rhumb scales it, or a fixed `size`."
  }

  validation {
    condition     = alltrue([for it in [for it in var.agent_groups : coalesce(it.max_size, it.size, 0)] : it >= 0 && it <= 1000 && it == floor(it)])
    error_message = "The `size` or `max_size` of a group must be a whole number from 0 to 1000."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : length(join("", [for name, value in it.labels : "${name}=${value}"])) <= 4096])
    error_message = "The `labels` of a group must have at most 4,096 bytes in all."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : it.zones == null ? true : length(it.zones) > 0 && length(setsubtract(it.zones, ["1", "2", "3"])) == 0])
    error_message = "The `zones` of a group must be one or more of 1, 2 and 3."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : it.image == null || can(regex("^(/.+|([^:]+:){3}[^:]+)$", it.image))])
    error_message = "An image must be PUBLISHER:OFFER:SKU:VERSION, or a resource ID."
  }
}

variable "image" {
  description = "The image of hosts without GPUs: Ubuntu or Debian, with cloud-init."
  type        = string
  default     = "Canonical:ubuntu-24_04-lts:server:latest"

  validation {
    condition     = can(regex("^(/.+|([^:]+:){3}[^:]+)$", var.image))
    error_message = "An image must be PUBLISHER:OFFER:SKU:VERSION, or a resource ID."
  }
}

variable "token_serial" {
  description = "Raise it to replace all join tokens of this region. Hosts that have joined stay."
  type        = number
  default     = 0

  validation {
    condition     = var.token_serial >= 0 && var.token_serial == floor(var.token_serial)
    error_message = "This must be a whole number, and not negative."
  }
}

variable "secrets" {
  description = "Secret environment variables by role and name, as the resource IDs of secrets in a vault of yours that uses RBAC: `{ region-agent = { HF_TOKEN = \"/subscriptions/…/vaults/example/secrets/hf-token\" } }`. Hosts read the latest version, and only of their own roles."
  type        = map(map(string))
  default     = {}
  nullable    = false

  validation {
    condition     = length(setsubtract(keys(var.secrets), ["control-plane", "edge", "region-agent", "dns"])) == 0
    error_message = "The keys of `secrets` must be roles: control-plane, edge, region-agent or dns."
  }

  validation {
    condition     = alltrue([for id in flatten([for it in var.secrets : values(it)]) : can(regex("(?i)^/subscriptions/[^/]+/resourceGroups/[^/]+/providers/Microsoft.KeyVault/vaults/[a-z0-9-]+/secrets/[a-z0-9-]+$", id))])
    error_message = "Each secret must be named as /subscriptions/ID/resourceGroups/GROUP/providers/Microsoft.KeyVault/vaults/VAULT/secrets/NAME, without a version. Never give its value."
  }

  validation {
    # Two grants would be one, and the removal of either would end both.
    condition = alltrue([
      for roles in [["control-plane", "dns"], ["edge"], ["region-agent"]] : alltrue([
        for ids in [flatten([for role in roles : values(lookup(var.secrets, role, {}))])] : length(distinct(ids)) == length(ids)
      ])
    ])
    error_message = "Name each secret only once for a role, and once for control-plane and dns together."
  }
}

variable "backup_recipients" {
  description = "Public keys of `age-keygen`, for which the leader encrypts a backup every six hours. Without any, it takes none."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.backup_recipients : can(regex("^age1[a-z0-9]{58}$", it))])
    error_message = "These must be public keys, which begin with age1."
  }
}

variable "outbound" {
  description = "What else hosts may connect to by TCP, by a name of your choice: added servers, Redis, Kafka, a collector of traces, a webhook or a proxy. `from` has any of `edge`, `voter` and `agent`."
  type        = map(object({ cidr_block = string, port = number, from = optional(set(string), ["edge", "voter"]) }))
  default     = {}
  nullable    = false

  validation {
    condition = alltrue([
      for name, it in var.outbound :
      can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", name)) && can(cidrnetmask(it.cidr_block)) && it.port == floor(it.port) && it.port >= 1 && it.port <= 65535
    ])
    error_message = "Each rule needs a name of at most 16 lower-case letters, digits and hyphens, an IPv4 network, and a port from 1 to 65535."
  }

  validation {
    condition     = alltrue([for it in var.outbound : length(it.from) > 0 && length(setsubtract(it.from, ["edge", "voter", "agent"])) == 0])
    error_message = "`from` must have one or more of edge, voter and agent."
  }

  validation {
    condition     = length(distinct([for name in keys(var.outbound) : parseint(substr(sha256(name), 0, 7), 16) % 1000])) == length(var.outbound)
    error_message = "A rule's priority follows from its name, and two of these get the same. Rename the newest."
  }
}

variable "other_voters" {
  description = "The output `principal_ids.voter` of each other region that has voters, by region. Any voter may become the leader, and must then scale the groups here. They may also read this region's backups, and with `store`, add and remove adapters and read and write the files of jobs."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for it in var.other_voters : can(regex("^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$", it))])
    error_message = "These must be object IDs, which are UUIDs."
  }
}

variable "weights_bucket" {
  description = "The output `weights_bucket` of another region on Azure, since a model version names one container. By default, this region gets its own."
  type        = object({ account = string, container_id = string })
  default     = null

  validation {
    condition     = var.weights_bucket == null || can(regex("^[a-z0-9]{3,24} /", "${var.weights_bucket.account} ${var.weights_bucket.container_id}"))
    error_message = "This must have the name of a storage account, and the resource ID of its container, not URLs."
  }
}

variable "usage_bucket" {
  description = "The output `usage_bucket` of another region of this cloud, since `rhumb usage reconcile` reads one place. By default, edges export to this region's own. A change reaches new edges."
  type        = object({ account = string, container_id = string })
  default     = null

  validation {
    condition     = var.usage_bucket == null || can(regex("^[a-z0-9]{3,24} /", "${var.usage_bucket.account} ${var.usage_bucket.container_id}"))
    error_message = "This must have the name of a storage account, and the resource ID of its container, not URLs."
  }
}

variable "store" {
  description = "Create a storage account for tenants' files and batches. With several regions, also set `other_edges` and `other_agents`."
  type        = bool
  default     = false
  nullable    = false
}

variable "other_edges" {
  description = "The output `principal_ids.edge` of each other region, by region. With `store`, they may use this region's."
  type        = map(string)
  default     = {}
  nullable    = false

  validation {
    condition     = alltrue([for it in var.other_edges : can(regex("^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$", it))])
    error_message = "These must be object IDs, which are UUIDs."
  }
}

variable "other_agents" {
  description = "The output `principal_ids.agent` of each other region, by region. With `store`, they may read the adapters in this region's."
  type        = map(string)
  default     = {}
  nullable    = false

  validation {
    condition     = alltrue([for it in var.other_agents : can(regex("^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$", it))])
    error_message = "These must be object IDs, which are UUIDs."
  }
}

variable "deployer_id" {
  description = "The object ID of the identity that runs Terraform, which may write this region's secrets and blobs. By default, the caller. If there are several, give a group."
  type        = string
  default     = null

  validation {
    condition     = var.deployer_id == null || var.deployer_id == "" || can(regex("^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$", var.deployer_id))
    error_message = "This must be an object ID, which is a UUID."
  }
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}

  validation {
    condition     = length(var.tags) < 15 && !can(regex("[<>%&\\\\?/]", join("", keys(var.tags))))
    error_message = "Key Vault allows 14 more tags, and Azure none of < > % & \\ ? / in their names."
  }
}

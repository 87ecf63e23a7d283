locals {
  buckets    = { for name, it in aws_s3_bucket.this : name => it.arn }
  weights    = "${local.arn}:s3:::${local.weights_bucket.name}"
  usage      = "${local.arn}:s3:::${local.usage_bucket.name}"
  group_arns = "${local.arn}:autoscaling:*:${local.account}:autoScalingGroup:*:autoScalingGroupName"

  # Every edge uses the stores of all regions. A pattern covers them, so that no region has to refer to another.
  stores = var.store ? ["${local.arn}:s3:::${var.name}-store-*"] : []

  own_store = var.store ? [local.buckets.store] : []

  keys_of_stores = {
    Resource = var.store ? ["${local.arn}:kms:*:${local.account}:key/*"] : []
    Condition = {
      StringEquals = { "aws:ResourceTag/rhumb:cluster" = var.name }
      StringLike   = { "kms:ViaService" = "s3.*.amazonaws.com", "kms:EncryptionContext:aws:s3:arn" = local.stores }
    }
  }

  secret_arns = {
    voter = [for it in aws_secretsmanager_secret.voter : it.arn]
    edge  = [aws_secretsmanager_secret.group["edge"].arn]
    agent = [for name in keys(var.agent_groups) : aws_secretsmanager_secret.group[name].arn]
  }

  operators_secrets = {
    for kind, roles in { voter = local.voter_roles, edge = ["edge"], agent = ["region-agent"] } :
    kind => flatten([for role in roles : values(lookup(var.secrets, role, {}))])
  }

  read_weights = [
    { Action = ["s3:ListBucket", "s3:GetObject"], Resource = [local.weights, "${local.weights}/*"] },
    {
      Action    = ["kms:Decrypt"]
      Resource  = [local.weights_bucket.kms_key_arn]
      Condition = { StringEquals = { "kms:ViaService" = "s3.${local.weights_bucket.region}.amazonaws.com" } }
    },
  ]

  through_services = {
    StringEquals = { "kms:ViaService" = ["s3.${var.region}.amazonaws.com", "secretsmanager.${var.region}.amazonaws.com"] }
  }

  statements = {
    voter = concat(
      # A voter's shell is where operators run `rhumb model add`, `usage reconcile` and `restore`.
      local.read_weights,
      [
        # The leader writes to the bucket of its own region, so the newest backup may be in any.
        {
          Action    = ["s3:ListBucket", "s3:GetObject"]
          Resource  = [for it in ["backups", "usage"] : "${local.arn}:s3:::${var.name}-${it}-*"]
          Condition = { StringEquals = { "s3:ResourceAccount" = local.account } }
        },
        {
          Action   = ["kms:Decrypt"]
          Resource = ["${local.arn}:kms:*:${local.account}:key/*"]
          Condition = {
            StringEquals = { "aws:ResourceTag/rhumb:cluster" = var.name }
            StringLike   = { "kms:ViaService" = "s3.*.amazonaws.com" }
          }
        },
        { Action = ["s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"], Resource = ["${local.buckets.backups}/*"] },
        { Action = ["kms:GenerateDataKey"], Resource = [aws_kms_key.this.arn], Condition = local.through_services },
        # For `rhumb model adapter add` and `remove`.
        {
          Action    = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
          Resource  = [for it in local.stores : "${it}/rhumb-adapters/*"]
          Condition = { StringEquals = { "s3:ResourceAccount" = local.account } }
        },
        # For `rhumb job run --input` and `rhumb job fetch`.
        {
          Action    = ["s3:GetObject", "s3:PutObject", "s3:AbortMultipartUpload"]
          Resource  = [for it in local.stores : "${it}/rhumb-jobs/*"]
          Condition = { StringEquals = { "s3:ResourceAccount" = local.account } }
        },
        {
          Action   = ["s3:ListBucket"]
          Resource = local.stores
          Condition = {
            StringEquals = { "s3:ResourceAccount" = local.account }
            StringLike   = { "s3:prefix" = "rhumb-jobs/*" }
          }
        },
        merge(local.keys_of_stores, { Action = ["kms:GenerateDataKey"] }),
        # AWS has no narrower form of these.
        { Action = ["autoscaling:DescribeAutoScalingGroups", "autoscaling:DescribeScalingActivities"], Resource = ["*"] },
        # Any voter may be the leader, which scales all regions.
        {
          Action    = ["autoscaling:SetDesiredCapacity", "autoscaling:SetInstanceProtection", "autoscaling:TerminateInstanceInAutoScalingGroup"]
          Resource  = ["${local.group_arns}/${var.name}-*"]
          Condition = { StringEquals = { "autoscaling:ResourceTag/rhumb:scaled-by" = var.name } }
        },
      ],
      flatten([
        for it in local.route53 : [
          { Action = ["route53:ListResourceRecordSets"], Resource = ["${local.arn}:route53:::hostedzone/${it.zone_id}"] },
          {
            Action   = ["route53:ChangeResourceRecordSets"]
            Resource = ["${local.arn}:route53:::hostedzone/${it.zone_id}"]
            Condition = {
              "ForAllValues:StringLike" = { "route53:ChangeResourceRecordSetsNormalizedRecordNames" = [it.domain, "*.${it.domain}"] }
            }
          },
          { Action = ["route53:ListHealthChecks", "route53:CreateHealthCheck", "route53:DeleteHealthCheck"], Resource = ["*"] },
        ]
      ]),
    )
    edge = [
      # Edges that started before `usage_bucket` was set still write to the bucket of their region.
      { Action = ["s3:PutObject"], Resource = distinct(["${local.buckets.usage}/*", "${local.usage}/*"]) },
      { Action = ["kms:GenerateDataKey"], Resource = [aws_kms_key.this.arn], Condition = local.through_services },
      {
        Action    = ["kms:GenerateDataKey"]
        Resource  = var.usage_bucket[*].kms_key_arn
        Condition = { StringEquals = { "kms:ViaService" = "s3.${local.usage_bucket.region}.amazonaws.com" } }
      },
      { Action = ["autoscaling:CompleteLifecycleAction"], Resource = ["${local.group_arns}/${var.name}-edge"] },
      {
        Action    = ["s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
        Resource  = local.stores
        Condition = { StringEquals = { "s3:ResourceAccount" = local.account } }
      },
      merge(local.keys_of_stores, { Action = ["kms:Decrypt", "kms:GenerateDataKey"] }),
    ]
    agent = concat(local.read_weights, [
      {
        Action   = ["autoscaling:CompleteLifecycleAction"]
        Resource = [for name in keys(var.agent_groups) : "${local.group_arns}/${var.name}-${name}"]
      },
      # An adapter is kept in one of its tenant's regions, and served in all of them.
      {
        Action    = ["s3:GetObject"]
        Resource  = [for it in local.stores : "${it}/rhumb-adapters/*"]
        Condition = { StringEquals = { "s3:ResourceAccount" = local.account } }
      },
      # Search replicas read the vectors of their own region, and no texts.
      { Action = ["s3:GetObject"], Resource = var.store ? ["${local.buckets.store}/rhumb-vectors/*"] : [] },
      merge(local.keys_of_stores, { Action = ["kms:Decrypt"] }),
      # A job keeps its files in the store of its own region.
      {
        Action   = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
        Resource = [for it in local.own_store : "${it}/rhumb-jobs/*"]
      },
      { Action = ["s3:ListBucket"], Resource = local.own_store, Condition = { StringLike = { "s3:prefix" = "rhumb-jobs/*" } } },
      # With a bucket key, the encryption context is the bucket, not the object.
      {
        Action   = ["kms:GenerateDataKey"]
        Resource = var.store ? [aws_kms_key.this.arn] : []
        Condition = {
          StringEquals = { "kms:ViaService" = "s3.${var.region}.amazonaws.com", "kms:EncryptionContext:aws:s3:arn" = local.own_store }
        }
      },
    ])
  }

  # AWS's own policy for Session Manager would also let hosts read every parameter of the account.
  shells = [{
    Action = [
      "ssm:UpdateInstanceInformation",
      "ssmmessages:CreateControlChannel", "ssmmessages:CreateDataChannel",
      "ssmmessages:OpenControlChannel", "ssmmessages:OpenDataChannel",
    ]
    Resource = var.enable_ssm ? ["*"] : []
  }]
}

resource "aws_iam_role" "this" {
  for_each = local.kinds

  name                 = "${var.name}-${var.region}-${each.key}"
  permissions_boundary = var.iam_permissions_boundary_arn
  tags                 = local.tags

  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy" "this" {
  for_each = aws_iam_role.this

  name = "rhumb"
  role = each.value.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      for it in concat(local.statements[each.key], local.shells, [
        { Action = ["secretsmanager:GetSecretValue"], Resource = concat(local.secret_arns[each.key], local.operators_secrets[each.key]) },
        # They may be encrypted with any key of the account. This allows it for these secrets only.
        {
          Action   = ["kms:Decrypt"]
          Resource = length(local.operators_secrets[each.key]) > 0 ? ["${local.arn}:kms:*:${local.account}:key/*"] : []
          Condition = {
            StringEquals = { "kms:EncryptionContext:SecretARN" = local.operators_secrets[each.key] }
            StringLike   = { "kms:ViaService" = "secretsmanager.*.amazonaws.com" }
          }
        },
        { Action = ["s3:GetObject"], Resource = ["${local.buckets.packages}/*"] },
        { Action = ["kms:Decrypt"], Resource = [aws_kms_key.this.arn], Condition = local.through_services },
      ]) : merge(it, { Effect = "Allow" }) if length(it.Resource) > 0
    ]
  })
}

resource "aws_iam_instance_profile" "this" {
  for_each = aws_iam_role.this

  name = each.value.name
  role = aws_iam_role_policy.this[each.key].role
  tags = local.tags
}

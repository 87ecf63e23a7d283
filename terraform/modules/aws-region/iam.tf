locals {
  buckets    = { for name, it in aws_s3_bucket.this : name => it.arn }
  weights    = "${local.arn}:s3:::${local.weights_bucket.name}"
  group_arns = "${local.arn}:autoscaling:*:${local.account}:autoScalingGroup:*:autoScalingGroupName"

  secret_arns = {
    voter = [for it in aws_secretsmanager_secret.voter : it.arn]
    edge  = [aws_secretsmanager_secret.group["edge"].arn]
    agent = [for name in keys(var.agent_groups) : aws_secretsmanager_secret.group[name].arn]
  }

  through_services = {
    StringEquals = { "kms:ViaService" = ["s3.${var.region}.amazonaws.com", "secretsmanager.${var.region}.amazonaws.com"] }
  }

  statements = {
    voter = concat(
      [
        { Action = ["s3:ListBucket"], Resource = [local.buckets.backups] },
        { Action = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"], Resource = ["${local.buckets.backups}/*"] },
        { Action = ["kms:GenerateDataKey"], Resource = [aws_kms_key.this.arn], Condition = local.through_services },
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
      { Action = ["s3:PutObject"], Resource = ["${local.buckets.usage}/*"] },
      { Action = ["kms:GenerateDataKey"], Resource = [aws_kms_key.this.arn], Condition = local.through_services },
      { Action = ["autoscaling:CompleteLifecycleAction"], Resource = ["${local.group_arns}/${var.name}-edge"] },
    ]
    agent = [
      { Action = ["s3:ListBucket", "s3:GetObject"], Resource = [local.weights, "${local.weights}/*"] },
      {
        Action    = ["kms:Decrypt"]
        Resource  = [local.weights_bucket.kms_key_arn]
        Condition = { StringEquals = { "kms:ViaService" = "s3.${local.weights_bucket.region}.amazonaws.com" } }
      },
      {
        Action   = ["autoscaling:CompleteLifecycleAction"]
        Resource = [for name in keys(var.agent_groups) : "${local.group_arns}/${var.name}-${name}"]
      },
    ]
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
        { Action = ["secretsmanager:GetSecretValue"], Resource = local.secret_arns[each.key] },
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

resource "aws_kms_key" "this" {
  region              = var.region
  description         = "Disks, buckets and secrets of the Rhumb cluster ${var.name}"
  enable_key_rotation = true
  tags                = local.tags

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Sid       = "IamDecides"
        Effect    = "Allow"
        Principal = { AWS = "${local.arn}:iam::${local.account}:root" }
        Action    = "kms:*"
        Resource  = "*"
      },
      # A condition names the role, because a new account does not have it yet.
      {
        Sid       = "AutoScalingEncryptsDisks"
        Effect    = "Allow"
        Principal = { AWS = "*" }
        Action    = ["kms:CreateGrant", "kms:Decrypt", "kms:DescribeKey", "kms:Encrypt", "kms:GenerateDataKey*", "kms:ReEncrypt*"]
        Resource  = "*"
        Condition = {
          ArnEquals = {
            "aws:PrincipalArn" = "${local.arn}:iam::${local.account}:role/aws-service-role/autoscaling.amazonaws.com/AWSServiceRoleForAutoScaling"
          }
        }
      },
    ]
  })
}

resource "aws_s3_bucket" "this" {
  for_each = toset(concat(["packages", "usage", "backups"], var.weights_bucket == null ? ["weights"] : [], var.store ? ["store"] : []))

  region        = var.region
  bucket_prefix = "${var.name}-${each.key}-"
  force_destroy = !var.deletion_protection
  tags          = local.tags
}

resource "aws_s3_bucket_public_access_block" "this" {
  for_each = aws_s3_bucket.this

  region                  = var.region
  bucket                  = each.value.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

resource "aws_s3_bucket_server_side_encryption_configuration" "this" {
  for_each = aws_s3_bucket.this

  region = var.region
  bucket = each.value.id

  rule {
    bucket_key_enabled = true

    apply_server_side_encryption_by_default {
      sse_algorithm     = "aws:kms"
      kms_master_key_id = aws_kms_key.this.arn
    }
  }
}

# Voters may delete old backups, and edges could overwrite usage. Neither can destroy a version.
resource "aws_s3_bucket_versioning" "this" {
  for_each = toset(["usage", "backups"])

  region = var.region
  bucket = aws_s3_bucket.this[each.key].id

  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "this" {
  for_each = aws_s3_bucket_versioning.this

  region = var.region
  bucket = each.value.bucket

  rule {
    id     = "expire-deleted"
    status = "Enabled"

    filter {}

    noncurrent_version_expiration {
      noncurrent_days = 30
    }
  }
}

# A process that dies during an upload leaves parts behind, which no listing shows.
resource "aws_s3_bucket_lifecycle_configuration" "store" {
  count = var.store ? 1 : 0

  region = var.region
  bucket = aws_s3_bucket.this["store"].id

  rule {
    id     = "abort-uploads"
    status = "Enabled"

    filter {}

    abort_incomplete_multipart_upload {
      days_after_initiation = 1
    }
  }
}

# Each region has the package source, so that its hosts can start while another region is down.
resource "aws_s3_object" "package" {
  for_each = var.cluster.packages.files

  region      = var.region
  bucket      = aws_s3_bucket_server_side_encryption_configuration.this["packages"].bucket
  key         = each.key
  source      = "${var.cluster.packages.directory}/${each.key}"
  source_hash = each.value
}

resource "aws_s3_object" "index" {
  for_each = var.cluster.packages.index

  region  = var.region
  bucket  = aws_s3_bucket_server_side_encryption_configuration.this["packages"].bucket
  key     = each.key
  content = each.value

  depends_on = [aws_s3_object.package]
}

locals {
  usage_bucket = var.usage_bucket != null ? var.usage_bucket : {
    name        = aws_s3_bucket.this["usage"].id
    region      = var.region
    kms_key_arn = aws_kms_key.this.arn
  }

  weights_bucket = var.weights_bucket != null ? var.weights_bucket : {
    name        = aws_s3_bucket.this["weights"].id
    region      = var.region
    kms_key_arn = aws_kms_key.this.arn
  }
}

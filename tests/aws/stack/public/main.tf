# The resources and defaults of the terraform-aws-modules that ../main.tf lacks, and a group that follows its image.
terraform {
  required_providers {
    aws = { source = "hashicorp/aws", version = "~> 6.46" }
  }
}

provider "aws" { skip_metadata_api_check = true }

variable "type" { type = string }

data "aws_availability_zones" "all" {}

data "aws_ami" "ubuntu" {
  most_recent = true
  owners      = ["099720109477"]
  filter {
    name   = "name"
    values = ["ubuntu/images/hvm-ssd-gp3/ubuntu-noble-24.04-amd64-server-*"]
  }
}

# The instance module reads this even when it is given an image.
data "aws_ssm_parameter" "amazon_linux" { name = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64" }

resource "aws_vpc" "site" { cidr_block = "10.40.0.0/16" }

resource "aws_default_security_group" "site" { vpc_id = aws_vpc.site.id }

resource "aws_default_route_table" "site" { default_route_table_id = aws_vpc.site.default_route_table_id }

resource "aws_subnet" "site" {
  count             = 2
  vpc_id            = aws_vpc.site.id
  cidr_block        = "10.40.${count.index}.0/24"
  availability_zone = data.aws_availability_zones.all.names[count.index]
}

resource "aws_security_group" "web" {
  name_prefix = "web-"
  vpc_id      = aws_vpc.site.id
}

resource "aws_security_group_rule" "web" {
  security_group_id = aws_security_group.web.id
  type              = "ingress"
  protocol          = "tcp"
  from_port         = 80
  to_port           = 80
  cidr_blocks       = ["0.0.0.0/0"]
}

resource "aws_instance" "one" {
  ami           = data.aws_ami.ubuntu.id
  instance_type = var.type
  subnet_id     = aws_subnet.site[0].id
  metadata_options {
    http_endpoint               = "enabled"
    http_put_response_hop_limit = 1
    http_tokens                 = "required"
  }
}

resource "aws_lb" "web" {
  load_balancer_type               = "network"
  internal                         = true
  subnets                          = aws_subnet.site[*].id
  enable_cross_zone_load_balancing = true
}

resource "aws_lb_target_group" "web" {
  protocol             = "TCP"
  port                 = 80
  vpc_id               = aws_vpc.site.id
  deregistration_delay = 1
}

resource "aws_lb_listener" "web" {
  load_balancer_arn = aws_lb.web.arn
  protocol          = "TCP"
  port              = 80
  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.web.arn
  }
}

resource "aws_launch_template" "web" {
  name_prefix            = "web-"
  image_id               = data.aws_ami.ubuntu.id
  instance_type          = var.type
  vpc_security_group_ids = [aws_security_group.web.id]
  monitoring { enabled = true }
}

resource "aws_autoscaling_group" "web" {
  name_prefix         = "web-"
  min_size            = 2
  max_size            = 2
  vpc_zone_identifier = aws_subnet.site[*].id
  launch_template {
    id      = aws_launch_template.web.id
    version = aws_launch_template.web.latest_version
  }
  instance_refresh {
    strategy = "Rolling"
    preferences { instance_warmup = 1 }
  }
}

resource "aws_autoscaling_traffic_source_attachment" "web" {
  autoscaling_group_name = aws_autoscaling_group.web.id
  traffic_source {
    identifier = aws_lb_target_group.web.arn
    type       = "elbv2"
  }
}

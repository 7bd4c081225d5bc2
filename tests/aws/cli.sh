#!/bin/bash
# A first session with the AWS CLI, in the default VPC.
set -euo pipefail
ec2() { aws ec2 "$@" --output text; }

aws sts get-caller-identity --query Account --output text | grep -Ex '[0-9]{12}'
image=$(aws ssm get-parameter --name "/trefoil/images/$LAB_IMAGE" --query Parameter.Value --output text)
ec2 create-key-pair --key-name cli --query KeyMaterial | grep 'BEGIN RSA PRIVATE KEY'
group=$(ec2 create-security-group --group-name cli --description 'SSH & "more"' --query GroupId)
ec2 authorize-security-group-ingress --group-name cli --protocol tcp --port 22 --cidr 198.51.100.0/24
instance=$(ec2 run-instances --image-id "$image" --instance-type "$LAB_TYPE" --key-name cli --security-groups cli \
  --user-data '#!/bin/sh' --tag-specifications 'ResourceType=instance,Tags=[{Key=Name,Value=From the CLI}]' \
  --query 'Instances[0].InstanceId')
ec2 wait instance-running --instance-ids "$instance"
ec2 describe-instances --filters 'Name=tag:Name,Values=From*' "Name=instance.group-id,Values=$group" \
  --query 'Reservations[].Instances[].[InstanceId,KeyName,PublicIpAddress]' | grep -Ex "$instance\scli\s[0-9.]+"
ec2 terminate-instances --instance-ids "$instance"
ec2 wait instance-terminated --instance-ids "$instance"
ec2 delete-security-group --group-id "$group"
ec2 delete-key-pair --key-name cli

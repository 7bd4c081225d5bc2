#!/bin/bash
# Takes the stack through apply, plan, change in place, import and destroy.
# Each start of the provider is slow, so OpenTofu is called as seldom as possible.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/made"
cp "$(dirname "$0")/main.tf" "$work/made"
export TF_VAR_image=${LAB_IMAGE:?} TF_VAR_type=${LAB_TYPE:-m5.large} TF_VAR_larger_type=${LAB_LARGER_TYPE:-m5.xlarge}
export TF_VAR_stage=1 TF_CLI_ARGS=-no-color
step() { echo "== $(date +%T) $1"; }
cd "$work/made"
tofu init
cp -a . ../imported

step apply
tofu apply -auto-approve
step plan
tofu plan -detailed-exitcode

step change
TF_VAR_stage=2
tofu apply -auto-approve | tee ../change
grep -Eq '^Apply complete! Resources: 0 added, [1-9][0-9]* changed, 0 destroyed' ../change

# Each resource is imported into an empty state, which shows that all of it reads back as it was changed.
step import
python3 -c '
import json
# The import ids that are not the id of their resource.
parts = {
    "aws_route": "{route_table_id}_{destination_cidr_block}",
    "aws_route_table_association": "{subnet_id}/{route_table_id}",
    "aws_volume_attachment": "{device_name}:{volume_id}:{instance_id}",
    "aws_lb_target_group_attachment": "{target_group_arn},{target_id}",
    "aws_autoscaling_policy": "{autoscaling_group_name}/{name}",
}
for row in json.load(open("terraform.tfstate"))["resources"]:
    if row["mode"] == "managed":
        name = parts.get(row["type"], "{id}").format(**row["instances"][0]["attributes"])
        print("import {\n  to = %s.%s\n  id = \"%s\"\n}" % (row["type"], row["name"], name))
' >../imported/import.tf
tofu -chdir=../imported plan | tee ../import
# An import cannot know the public key, the options of a scaling group that only the provider keeps, nor which of two equal
# forms a listener's action was written in.
known='aws_key_pair.ops|aws_autoscaling_group.web|aws_lb_listener.(ssh|web)'
differ=$(grep -E '^  # aws_.* (will be (updated|created)|must be replaced)' ../import | grep -Ev "# ($known|aws_instance.db) " || true)
# Nor can it know this option of the provider, or that a root volume's tag is one of the default tags.
differ+=$(sed -n '/^  # aws_instance.db /,/^    }/p' ../import | grep -E '^ *(~|[-+]|-/\+) ' |
  grep -Ev '~ (resource "aws_instance"|root_block_device|tags) |\+ user_data_replace_on_change |- "Project" ' || true)

step destroy
tofu destroy -auto-approve
[ -z "$differ" ] || { echo "These differ after the import:"$'\n'"$differ" >&2; exit 1; }
echo "applied, planned empty, changed in place, imported and destroyed"

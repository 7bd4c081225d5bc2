//! The EC2-compatible endpoint under boto3, on simulated hosts. The checks are in `tests/aws`.

#[test]
fn boto3_does_a_days_work_and_passes_the_checks_of_each_group_of_actions() {
    tests::accept::aws::boto3_checks().expect("boto3");
}

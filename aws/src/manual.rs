//! Generates the manual's table of actions, and holds the page and the models to the lists of handlers.

use crate::action::SERVICES;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/aws-actions.md");

fn page() -> String {
    let mut page = String::from(
        "# Actions of the EC2-compatible subset\n\n\
         Generated from the handlers' lists: `UPDATE=1 cargo test -p aws`. Any other action gets `InvalidAction`. A parameter is\n\
         enforced, stored or refused; a refusal names it and says what is allowed. [aws.md](../using/aws.md) has what all share.\n",
    );
    for service in &SERVICES {
        page += &format!(
            "\n## {}\n\n| action | what is only stored, is refused, or differs |\n| --- | --- |\n",
            service.name
        );
        page.extend(service.actions().map(|action| format!("| `{}` | {} |\n", action.name, action.differences)));
    }
    page
}

#[test]
fn the_manual_lists_each_action() {
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, page()).unwrap();
    }
    assert!(std::fs::read_to_string(PAGE).unwrap() == page(), "run this test with UPDATE=1");
}

#[test]
fn the_models_have_exactly_the_listed_actions() {
    for service in &SERVICES {
        let mut listed: Vec<&str> = service.actions().map(|action| action.name).collect();
        listed.sort_unstable();
        assert_eq!(listed, service.model.actions.keys().collect::<Vec<_>>(), "run scripts/cut-aws-models");
    }
}

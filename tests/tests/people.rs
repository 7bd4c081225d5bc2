//! Roles, tokens, invoices and the audit trail, by the command line.

use serde_json::Value;
use tests::stage::{Stage, until};

fn ok(stage: &Stage, line: &str) -> Value {
    stage.trefoil_ok(&line.split(' ').collect::<Vec<_>>())
}

/// Runs a command with the token in `made`; returns its exit status and what it printed as an error.
fn with(stage: &Stage, made: &Value, line: &str) -> (i32, String) {
    let words: Vec<&str> = line.split(' ').chain(["--token", made["token"].as_str().unwrap()]).collect();
    let output = stage.trefoil(&words);
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_and_scope_does_what_the_manual_says_and_the_trail_tells_it() {
    let stage = Stage::furnished(1).await;
    ok(&stage, "vm create web --image disk --flavor tiny --network blue --wait");
    let roles = ["admin", "member", "scaler", "reader", "auditor"]
        .map(|role| (role, ok(&stage, &format!("user create {role} --role {role}"))));
    let scopes =
        ["read", "metrics", "link"].map(|scope| (scope, ok(&stage, &format!("token create {scope} --scope {scope}"))));
    let export = format!("image export disk {}/NAME.raw", stage.folder().display());
    for (line, may) in [
        ("vm list", "admin member scaler reader auditor read"),
        ("node list", "auditor read"),
        ("security-group create NAME --in icmp", "admin member"),
        ("vm set-password web", "admin member"),
        (&export, "admin member"),
        ("user create of-NAME --role member", "admin"),
        ("user create above-NAME --role operator", ""),
        ("token create second", "admin member scaler reader auditor"),
        ("audit list --cloud", "auditor read"),
        ("invoice credit 5 --reason none", ""),
        ("quorum transfer 1", ""),
    ] {
        for (who, made) in roles.iter().chain(&scopes) {
            let (status, said) = with(&stage, made, &line.replace("NAME", who));
            assert_eq!(status, if may.split(' ').any(|one| one == *who) { 0 } else { 7 }, "{who}: {line}: {said}");
        }
    }
    assert_eq!(with(&stage, &scopes[0].1, "token delete metrics").0, 7);

    let member = &roles[1].1;
    assert_eq!((with(&stage, member, "network delete blue").0, with(&stage, member, "vm delete web --wait").0), (4, 0));
    let trail = ok(&stage, "audit list --by member --limit 2");
    let [deleted, refused] = &trail["records"].as_array().unwrap()[..] else { panic!("{trail}") };
    assert_eq!([&deleted["action"], &deleted["name"], &deleted["changes"][1]["before"]], ["vm delete", "web", "tiny"]);
    assert!(refused["refusal"].as_str().unwrap().contains("in use"), "{refused}");
    assert!(ok(&stage, "audit list --by admin").to_string().contains("vm set-password"));
    let export = &ok(&stage, "audit list --by admin --on disk")["records"][0];
    assert_eq!([&export["action"], &export["token"]], ["image export", "first"]);
    for made in [&ok(&stage, "token renew read"), &scopes[0].1] {
        assert_eq!(["vm list", "token renew first"].map(|line| with(&stage, made, line).0), [0, 7]);
    }
    ok(&stage, "tenant create bolt");
    assert_eq!(with(&stage, member, "audit list --tenant bolt").0, 3);

    ok(&stage, "token delete first --user member");
    let brief = ok(&stage, "token create brief --expires 1s");
    assert!(ok(&stage, "token list").to_string().contains("brief"));
    for (made, why) in [(member, "no valid token"), (&brief, "the token expired at")] {
        until(why, async || match with(&stage, made, "vm list") {
            (7, said) if said.contains(why) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
    stage.strike().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invoice_outlives_its_tenant_and_the_controllers_memory() {
    let mut stage = Stage::furnished(1).await;
    for line in [
        "invoice seller Example --currency EUR",
        "vm create web --image disk --flavor tiny --network blue --wait",
        "price set 90000",
        "vm delete web --wait",
        "image delete disk",
        "network delete blue",
        "invoice credit 0.5 --reason outage",
        "tenant delete acme",
    ] {
        ok(&stage, line);
    }
    let due = ok(&stage, "bill show")["total_nano"].as_f64().unwrap() / 1e9 - 0.5;
    let closed = ok(&stage, "invoice close --now");
    assert!((closed["payable"].as_str().unwrap().parse::<f64>().unwrap() - due).abs() < 0.0051, "{closed} {due}");
    assert_eq!(
        (&ok(&stage, "invoice list")["invoices"][0], &ok(&stage, "bill show")["total_nano"]),
        (&closed, &0.into())
    );
    let invoice = ok(&stage, "invoice show invoice-1");
    assert_eq!(invoice["lines"].as_array().unwrap().len(), 4, "machine and image at two prices: {invoice}");
    for controller in 0..3 {
        stage.cluster.terminate(controller).unwrap();
        stage.cluster.restart(controller).unwrap();
    }
    stage.settled().await;
    assert_eq!(ok(&stage, "invoice show invoice-1"), invoice);
    assert_eq!(ok(&stage, "invoice show invoice-1 --tenant="), invoice);
    let file = stage.trefoil(&["invoice", "show", "invoice-1", "--format", "focus"]).stdout;
    assert_eq!(String::from_utf8(file).unwrap().lines().count(), 7, "header, lines, credit, rounding");
    stage.strike().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_past_is_shown_as_it_was_and_only_to_its_tenant() {
    let stage = Stage::furnished(1).await;
    ok(&stage, "vm create web --image disk --flavor tiny --network blue --wait");
    // They wait for room, and fill more than one message of a list.
    ok(&stage, "flavor create vast --vcpus 1 --memory 32TiB --disk 1GiB");
    ok(&stage, "network create wide --range 10.1.0.0/16");
    ok(&stage, "vm create many --image disk --flavor vast --network wide --count 260 --no-wait");
    let lists = |more: &str| {
        ["network", "tenant", "user", "flavor", "setting", "price", "security-group"].map(|noun| {
            let mut list = ok(&stage, &format!("{noun} list{more}"));
            list["read_at"].take();
            list
        })
    };
    let (then, at) = (lists(""), format!(" --at {}", ok(&stage, "vm show web")["read_at"]["index"]));
    for line in [
        "vm delete web --wait",
        "vm delete many-260 --wait",
        "network delete blue",
        "tenant create bolt",
        "price set 9",
    ] {
        ok(&stage, line);
    }
    let eve = ok(&stage, "user create eve --role admin --tenant bolt");
    assert_eq!(lists(&at), then);
    let (web, all) = (ok(&stage, &format!("vm show web{at}")), ok(&stage, &format!("vm list{at}")));
    assert_eq!([&web["status"], &web["nics"][0]["network"], &all["vms"][260]["name"]], ["running", "blue", "many-260"]);
    for noun in ["image", "backup", "lb", "floating-ip", "gateway", "node", "token"] {
        ok(&stage, &format!("{noun} list{at}"));
    }
    let history = String::from_utf8(stage.trefoil(&["vm", "history", "web"]).stdout).unwrap();
    assert!(["vm create", "(host)", "→ running", "vm delete"].iter().all(|it| history.contains(it)), "{history}");
    for (line, status) in [
        (&*format!("vm show vm-1{at}"), 3),
        ("vm history vm-1", 3),
        ("vm history vm-2", 3),
        ("token create ci --at 1h", 2),
        ("flavor list --at 2999-01-01", 2),
        ("flavor list --at 7d", 4),
        ("flavor list --at 0s", 0),
    ] {
        assert_eq!(with(&stage, &eve, line).0, status, "{line}");
    }
    stage.strike().await;
}

//! Tests that the words of release 9801565 act on today's resources, and that no help shows them.

#![allow(deprecated)]

use api::{
    client::new_request_id,
    proto::{
        ArmRecoveryRequest, CreateVmRequest, DeleteTagRequest, EndRefoundingRequest, GetTagRequest, ListRequest,
        NamedRef, RecoveryRequest, SetTagRequest, Template, VmRef,
    },
};
use serde_json::{Value, json};
use testkit::test_cloud::{Stub, TENANT, TestCloud};

/// `call!(client, get_tag, body)` makes a call under a new request id.
macro_rules! call {
    ($client:expr, $method:ident, $body:expr) => {
        $client
            .mutate(new_request_id(), $body, |mut stub: Stub, request| async move { stub.$method(request).await })
            .await
    };
}

#[tokio::test(flavor = "multi_thread")]
async fn the_former_commands_and_calls_act_on_todays_resources() {
    let cloud = TestCloud::single(1).await.add_image_and_network().await;
    commands(&cloud).await;
    calls(&cloud).await;
    cloud.stop().await;
}

#[test]
fn no_help_shows_a_former_word() {
    let folder = tempfile::tempdir().unwrap();
    let printed = |arguments: &[&str]| {
        let output = std::process::Command::new(testkit::cluster::binary().unwrap()).args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    printed(&["man", folder.path().to_str().unwrap()]);
    let pages = std::fs::read_dir(&folder).unwrap().map(|page| std::fs::read_to_string(page.unwrap().path()).unwrap());
    let scripts = ["bash", "zsh", "fish"].map(|shell| printed(&["completion", shell]));
    assert!(scripts.iter().all(|script| script.contains("flavor") && script.contains("request-id")));
    // A launch template is no flavor, so its commands and those of scaling groups may have the word.
    let of_launches =
        |text: &str| ["launch-template", "scaling-group", "oldest-template"].iter().any(|name| text.contains(name));
    for page in pages.chain([printed(&["--help"])]).map(|page| page.replace("\\-", "-")) {
        let exempt = page.lines().any(|line| line.starts_with(".TH ") && of_launches(line));
        let line = page.lines().find(|line| line.contains("template") && !exempt && !of_launches(line));
        assert_eq!(line, None, "{page:.200}");
        assert!(!page.contains("disarm") && !page.contains("Former name"), "{page:.200}");
    }
    assert_eq!(scripts[2].lines().find(|line| line.contains("template") && !of_launches(line)), None);
    for script in scripts {
        let former =
            ["trefoil,template)", "'template:", "disarm", "Former name"].into_iter().find(|word| script.contains(word));
        assert_eq!(former, None, "{script:.200}");
    }
}

async fn commands(cloud: &TestCloud) {
    let named = |list: &Value, name: &str| list.as_array().unwrap().iter().find(|row| row["name"] == name).cloned();
    cloud.typed("template create slim --vcpus 1 --memory 64MiB --disk 1GiB");
    assert_eq!(named(&cloud.typed("template list")["templates"], "slim").unwrap()["vcpus"], 1);
    let vm = cloud.typed("vm create web --image disk --template slim --network blue --wait");
    assert_eq!([&vm["template"], &vm["flavor"], &cloud.typed("vm show web")["template"]], ["slim"; 3]);
    assert_eq!(cloud.typed("vm list")["vms"][0]["template"], "slim");
    assert_eq!(cloud.typed("vm console web --bytes 8")["log"].as_str().map(|log| log.len() <= 8), Some(true));
    assert_eq!(cloud.typed("vm delete web --wait"), json!({ "deleted": "web" }));
    cloud.typed("template delete slim");
    assert_eq!(named(&cloud.typed("flavor list")["flavors"], "slim"), None);

    cloud.typed("tag set release 1.4 --expected-version 0");
    assert_eq!(cloud.parameter("release").await.unwrap(), "1.4");
    assert_eq!([&cloud.typed("tag get release")["value"], &cloud.typed("tag list")["tags"][0]["value"]], ["1.4"; 2]);
    cloud.typed("tag delete release");
    cloud.refuses("parameter get release", "not-found");

    let words = |status: Value| json!([status["brake"], status["automatic"]]);
    assert_eq!(words(cloud.typed("recovery disarm")), json!(["disarmed", "paused"]));
    assert_eq!(words(cloud.typed("recovery arm")), json!(["armed", "active"]));

    for (former, present) in api::former::SETTINGS {
        assert_eq!(cloud.typed(&format!("setting set {former} 1000"))["name"], former);
        let settings = &cloud.typed("setting list")["settings"];
        assert_eq!([former, present].map(|name| named(settings, name).unwrap()["value"].clone()), [1000; 2]);
    }
    assert!(!String::from_utf8_lossy(&cloud.trefoil(&["setting", "list"]).stdout).contains("brake"));
}

async fn calls(cloud: &TestCloud) {
    let (operator, member) = (&cloud.client, cloud.member("ann", TENANT));
    let slim = Template { name: "slim".into(), vcpus: 2, memory_bytes: 64 << 20, disk_bytes: 1 << 30, weight_milli: 7 };
    assert_eq!(call!(member, create_template, slim.clone()).unwrap_err().code, "forbidden");
    assert_eq!(call!(operator, create_template, slim.clone()).unwrap(), slim);
    assert!(call!(member, list_templates, ListRequest::default()).unwrap().templates.contains(&slim));
    let machine = |flavor: &str| CreateVmRequest { template: "slim".into(), ..TestCloud::machine("db", flavor) };
    assert_eq!(cloud.create(machine("tiny")).await.unwrap_err().code, "invalid-argument");
    assert_eq!(cloud.create(machine("")).await.map(|vm| (vm.template, vm.vcpus)).unwrap(), ("slim".into(), 2));
    cloud.vm_is("db", "running").await;
    assert_eq!(call!(member, reboot_vm, VmRef { tenant: TENANT.into(), vm: "db".into() }).unwrap().name, "db");
    call!(operator, delete_template, NamedRef { name: "slim".into(), ..NamedRef::default() }).unwrap();
    assert!(!call!(member, list_templates, ListRequest::default()).unwrap().templates.contains(&slim));

    let (tenant, key) = (String::from(TENANT), String::from("k"));
    let set = SetTagRequest { tenant: tenant.clone(), key: key.clone(), value: "v".into(), expected_version: Some(0) };
    let version = call!(member, set_tag, set.clone()).unwrap().version;
    assert_eq!(call!(member, set_tag, set).unwrap_err().code, "version-mismatch");
    assert_eq!(cloud.parameter("k").await.unwrap(), "v");
    let tag = call!(member, get_tag, GetTagRequest { tenant: tenant.clone(), key: key.clone(), stale: false }).unwrap();
    assert_eq!((tag.value.as_str(), tag.version), ("v", version));
    assert_eq!(call!(member, list_tags, ListRequest::default()).unwrap().tags[0].key, "k");
    call!(member, delete_tag, DeleteTagRequest { tenant, key, expected_version: Some(version) }).unwrap();
    assert_eq!(cloud.parameter("k").await.unwrap_err().code, "not-found");

    // A client of that release reads the brake where `automatic` is now.
    assert_eq!(call!(operator, arm_recovery, ArmRecoveryRequest { armed: false }).unwrap().automatic, "disarmed");
    let status = call!(operator, get_recovery, RecoveryRequest::default()).unwrap();
    assert_eq!((status.automatic.as_str(), status.brake.as_str()), ("paused", "disarmed"));
    assert_eq!(call!(operator, arm_recovery, ArmRecoveryRequest { armed: true }).unwrap().automatic, "armed");
    assert_eq!(call!(operator, end_refounding, EndRefoundingRequest {}).unwrap().automatic, "armed");
}

//! Single forms and pages that once lost data, or told something else than what is.

use super::{browser::text, dialogs::dialog_text, *};

impl Stage {
    async fn own_form(&self, page: &str, wanted: &str) -> Form {
        self.form(&format!("{page}?tenant={TENANT}"), wanted).await
    }

    async fn shows(&self, page: &str, wanted: &str) {
        let shown =
            text(&self.page(&format!("{page}{}tenant={TENANT}", if page.contains('?') { '&' } else { '?' })).await);
        assert!(shown.contains(wanted), "{page} lacks '{wanted}': {shown}");
    }

    async fn saves(&self, form: &Form) -> String {
        let answer = form.save(self).await;
        assert!(is_done(&answer), "{}: {}", form.action, refusals(&answer));
        self.let_hosts_work().await;
        answer
    }

    async fn asks(&self, form: &Form, wanted: &[&str]) {
        let told = dialog_text(&form.save(self).await);
        assert!(wanted.iter().all(|it| told.contains(it)), "{}: {told}", form.action);
    }
}

#[tokio::test]
async fn a_new_version_is_a_copy_of_the_newest() {
    let stage = Stage::furnished().await;
    let machine = json!({
        "image": "base", "flavor": "tiny", "security_groups": ["www"], "user_data": SECRETS[0], "disk_bytes": 1 << 30,
        "key_pair": "pair", "labels": [{ "key": "team", "value": "blue" }], "options": { "priority": 9, "disk_iops": 500 },
    });
    let mut expected =
        stage.must("AddTemplateVersion", json!({ "name": "plan", "machine": machine })).await["machine"].take();
    let newest = async || stage.must("GetTemplateVersion", json!({ "name": "plan", "version": "latest" })).await;
    expected["image"] = stage.must("GetImage", json!({ "name": "acme/director" })).await["id"].take();
    let form = async || stage.own_form("/launch-templates/plan", "add").await;
    stage.saves(&form().await.with("machine.image", expected["image"].as_str().unwrap())).await;
    assert_eq!((&newest().await["number"], &newest().await["machine"]), (&json!(4), &expected));
    stage.shows("/launch-templates/plan/4", "Security groups www Key pair pair").await;
    stage.shows("/launch-templates/plan/4", "User data 17 B Labels of new VMs team=blue").await;

    stage.saves(&form().await.with("machine.user_data", "#cloud-config").with("machine.security_groups", "")).await;
    assert_eq!(
        (&newest().await["user_data_bytes"], &newest().await["machine"]["security_groups"]),
        (&json!(13), &json!([]))
    );
    stage.saves(&form().await.with("_erase", "machine.user_data")).await;
    assert_eq!(
        (&newest().await["user_data_bytes"], &newest().await["machine"]["key_pair"]),
        (&json!(0), &json!("pair"))
    );
}

#[tokio::test]
async fn a_scaling_group_tells_which_members_go_and_what_it_lacks() {
    let stage = Stage::furnished().await;
    let page = "/scaling-groups/herd";
    let member = stage.must("GetScalingGroup", json!({ "name": "herd" })).await["members"][0]["name"].take();
    let deleted = format!("Delete VM {}", member.as_str().unwrap());
    stage.asks(&stage.own_form(page, "refresh").await, &[&deleted, "with version 2, which it has already"]).await;
    stage.must("AddTemplateVersion", json!({ "name": "plan", "machine": { "image": "base", "flavor": "tiny" } })).await;
    stage.asks(&stage.own_form(page, "refresh").await, &[&deleted, "with version 3"]).await;
    stage.asks(&stage.own_form(page, "size").await.with("max", "0"), &[&deleted]).await;
    stage.saves(&stage.own_form(page, "size").await.with("max", "3")).await;
    stage.saves(&stage.own_form(page, "cpu").await.with("policy.cpu_permille", "60")).await;
    stage.shows(page, "CPU target 60 %").await;

    stage.must("CreateTargetGroup", json!({ "name": "spare", "network": "lan", "port": 80 })).await;
    stage.must("ChangeScalingGroup", json!({ "name": "herd", "version": "3", "attach": ["spare"] })).await;
    for (page, call) in [
        ("/target-groups/spare", "DeleteTargetGroup"),
        ("/launch-templates/plan", "DeleteTemplateVersions"),
        ("/launch-templates/plan", "DeleteLaunchTemplate"),
    ] {
        stage.asks(&stage.own_form(page, call).await, &["Affect scaling group herd"]).await;
    }
    stage.must("DeleteLaunchTemplate", json!({ "name": "plan" })).await;
    stage.shows(page, "degraded it can launch no VM").await;
}

#[tokio::test]
async fn a_text_that_is_not_shown_stays_and_an_address_is_shown() {
    let stage = Stage::furnished().await;
    stage.must("SetVmCloudInit", json!({ "vm": "web", "user_data": SECRETS[0] })).await;
    let user_data = async || stage.must("GetVmUserData", json!({ "vm": "web" })).await["base64"].take();
    let form = stage.own_form("/vms/web/settings", "user-data").await;
    stage.saves(&form).await;
    assert!(user_data().await.as_str().unwrap().starts_with(SECRETS[1]));
    stage.saves(&form.with("_erase", "user_data")).await;
    assert_eq!(user_data().await, "");

    let address = stage.must("CreateFloatingIp", json!({})).await["address"].take();
    let form = async || stage.own_form("/networks", "SetGateway").await;
    stage.saves(&form().await.with("address", address.as_str().unwrap())).await;
    assert_eq!(form().await.value("address"), address);
    stage.saves(&form().await.with("address", "")).await;
    assert_eq!(form().await.value("address"), "");
}

#[tokio::test]
async fn a_page_has_the_facts_of_the_command_line() {
    let stage = Stage::furnished().await;
    stage.asks(&stage.own_form("/vms/app-2", "DeleteVm").await, &["Delete VM app-2", "Delete volume data"]).await;
    stage.must("RenameVolume", json!({ "name": "data", "new_name": "other" })).await;
    stage.shows("/vms/app-2", "other /dev/disk/by-id/virtio-data").await;
    stage.must("ResizeVm", json!({ "vm": "web", "memory_bytes": 1 << 30 })).await;
    stage.shows("/vms/web", "Memory 64 MiB now, 1 GiB").await;
    stage.shows("/subnets", "public vpc door").await;
    stage.must("CreateSilence", json!({ "on": "h2", "for_millis": 60_000, "reason": "disks" })).await;
    stage.shows("/notifications", " h2 any ").await;

    let inside = json!({ "name": "inside", "image": "base", "flavor": "tiny", "network": "vpc", "subnet": "front" });
    let address = stage.must("CreateVm", inside).await["floating_ip"].take();
    stage.must("SetVmSecurityGroups", json!({ "vm": "inside", "security_groups": ["www"] })).await;
    let row = format!("{} inside ", address.as_str().unwrap());
    stage.shows("/floating-ips", &format!("{row}tcp/8080")).await;
    stage.must("SetNetworkAcl", json!({ "name": "vpc", "remove": ["out/100"] })).await;
    stage.shows("/floating-ips", &format!("{row}nothing")).await;
}

#[tokio::test]
async fn a_restore_is_described_by_the_disks_of_its_backup() {
    let stage = Stage::furnished().await;
    let flavor = json!({ "name": "roomy", "vcpus": 1, "memory_bytes": 1 << 26, "disk_bytes": 160_u64 << 30 });
    stage.send(&Call::new("CreateFlavor", flavor)).await.unwrap();
    let vm = json!({
        "name": "db", "image": "base", "network": "lan", "flavor": "roomy", "disk_bytes": 25_u64 << 30,
    });
    stage.must("CreateVm", vm).await;
    stage.must("BackUpVm", json!({ "vm": "db" })).await;
    let backup = stage.must("GetBackup", json!({ "name": "db" })).await;
    let root = api::size_text(backup["virtual_bytes"].as_u64().unwrap());
    stage
        .shows(&format!("/vms/new?image={}", backup["id"].as_str().unwrap()), &format!("memory, {root} of disk"))
        .await;
}

#[tokio::test]
async fn a_change_leads_to_a_page_that_exists() {
    let stage = Stage::furnished().await;
    let place = |answer: &str| answer.lines().find_map(|line| line.strip_prefix("location: ")).unwrap().to_owned();
    let renamed = stage.saves(&stage.own_form("/vms/web/settings", "rename").await.with("name", "shed")).await;
    let id = stage.send(&Call::new("CreateTenant", json!({ "name": "brief" }))).await.unwrap()["id"].take();
    let delete = stage.form("/tenants?tenant=brief", &format!("DeleteTenant?name={}&", id.as_str().unwrap())).await;
    let deleted = delete.dialog(&delete.save(&stage).await).unwrap().send(&stage).await;
    for page in [place(&renamed), place(&deleted)] {
        assert!(!page.contains("brief") && stage.page(&page).await.starts_with("HTTP/1.1 200"), "{page}");
    }
    let label = stage.own_form("/vms/shed", "ChangeLabels?things=vm-2&change.remove").await;
    stage.saves(&label).await;
    let form = stage.own_form("/vms/shed", "ChangeLabels").await;
    stage.saves(&form.with("change.set.0.key", "env").with("change.set.0.value", "test")).await;
    stage.shows("/vms/shed", "env=test").await;
}

#[tokio::test]
async fn a_setting_is_typed_and_refused_in_its_unit() {
    let stage = Stage::new().await;
    stage.saves(&stage.form("/settings", "node-silence-millis").await.with("value", "2m")).await;
    assert_eq!(stage.core().replica.read(|state| state.setting(model::setting::NODE_SILENCE)), 120_000);
    let refused =
        async |page, id, name, text| refusals(&stage.form(page, id).await.with(name, text).save(&stage).await);
    assert_eq!(
        refused("/prices", "bill-stopped-permille", "value", "11").await,
        "New weight is '11', but must be 0 to 10."
    );
    assert!(refused("/prices", "price", "nano_per_hour", "").await.starts_with("Price of an hour is missing"));
}

#[tokio::test]
async fn an_emptied_field_is_cleared_or_refused() {
    let stage = Stage::new().await;
    stage.world.must("SetVmPlacement", &json!({ "vm": "web", "anti_affinity_group": "apart" })).await;
    let rules = async || stage.form("/vms/web/settings", "SetVmPlacement").await;
    stage.saves(&rules().await.with("anti_affinity_group", "")).await;
    assert_eq!(rules().await.value("anti_affinity_group"), "");
    stage.world.must("CreateBalancer", &json!({ "name": "shop", "network": "lan", "ports": ["80"] })).await;
    let answer = stage.form("/load-balancers/lb-1", "SetBalancer").await.with("rise", "").save(&stage).await;
    assert!(refusals(&answer).contains("type a value"), "{}", refusals(&answer));
}

#[tokio::test]
async fn a_provider_network_is_shared() {
    let stage = Stage::furnished().await;
    let bridge = json!({ "device": "vmbr9", "pool": "10.93.0.10-10.93.0.20" });
    stage.must("CreateNetwork", json!({ "name": "wire", "range": "10.93.0.0/24", "bridge": bridge })).await;
    stage.send(&Call::new("CreateTenant", json!({ "name": "legal" }))).await.unwrap();
    let id = stage.must("GetNetwork", json!({ "name": "wire" })).await["id"].take();
    let form = stage.own_form("/networks", &format!("share-{}", id.as_str().unwrap())).await;
    stage.saves(&form.with("add", "legal")).await;
    stage.shows("/networks", "Shared with legal").await;
}

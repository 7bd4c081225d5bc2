//! The data of 0abf1c18, which has feature level 3 and an off-site bucket.

use std::fs;

use model::level;
use serde_json::Value;
use testkit::{
    cluster::{free_port, turn},
    s3_mock::Mock,
    skip::skipped,
};
use tests::vault::{self, Vault};

use super::{Cloud, assert_has, kept_by_a_rebuilding};

const RELEASE: &str = "0abf1c18";

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_0abf1c18_opens_whole() {
    let _turn = turn(RELEASE);
    let mut cloud = Cloud::unpack(RELEASE);
    cloud.has_the_released_rows();
    cloud.works_on_at_level_3().await;
    assert!(cloud.ok("audit list --on old").to_string().contains("vm delete"), "the audit trail");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quorum_backup_of_0abf1c18_is_restored_whole() {
    let _turn = turn(RELEASE);
    let mut cloud = Cloud::unpack(RELEASE);
    cloud.restore("--recovery-key @recovery.key");
    assert_has(&cloud.rows(""), &kept_by_a_rebuilding(cloud.released_rows()));
    cloud.works_on_at_level_3().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsite_bucket_of_0abf1c18_gives_its_cloud_back() {
    let _turn = turn(RELEASE);
    Cloud::unpack(RELEASE).comes_back_from_its_bucket().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long PART=quorum"]
async fn a_cloud_that_a_dead_controller_holds_at_level_3_recovers_vms_and_removes_members() {
    let _turn = turn(RELEASE);
    let mut cloud = Cloud::unpack(RELEASE);
    let _bucket = cloud.serve_bucket().await;
    cloud.start("controller").await;
    let change = "parameter set release 1.5";
    cloud.refuses(change, &["level-too-low", "'host-1'", "'host-2'"]);
    assert_eq!(cloud.ok("parameter get release")["value"], "1.4");
    let token = fs::read_to_string(cloud.path("ann.token")).unwrap();
    let as_ann = cloud.command(change).env("TREFOIL_TOKEN", token.trim()).output().unwrap();
    let said = String::from_utf8_lossy(&as_ann.stderr);
    assert!(said.contains("upgrade") && !said.contains("host-"), "a tenant learns no names of servers: {said}");

    // Otherwise the cloud's time jumps when the second controller joins, which may expire the third's token.
    cloud.ok("quorum accept-clock");
    for name in ["controller-two", "controller-three"] {
        let token = cloud.ok("quorum token --role controller")["token"].as_str().unwrap().to_owned();
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let place = format!("--data {name} --name {name} --advertise {address} --listen {address}");
        cloud.ok(&format!("controller join {place} --token {token}"));
        cloud.start(name).await;
    }
    let members = |status: &Value| status["controllers"].as_array().unwrap().clone();
    let votes = |member: &&Value| member["role"] == "leader" || member["role"] == "voter";
    let status = cloud.until("quorum status", |it| members(it).iter().filter(votes).count() == 3).await;
    let gone = members(&status).into_iter().find(|it| it["name"] == "controller-three").unwrap();
    cloud.servers.remove("controller-three");

    for host in ["host-1", "host-2"] {
        cloud.ok(&format!("node maintenance {host} --over"));
        let before = cloud.ok(&format!("node show {host}"))["incarnation"].as_u64();
        cloud.start(host).await;
        cloud
            .until(&format!("node show {host}"), |it| it["incarnation"].as_u64() > before && it["state"] == "up")
            .await;
    }
    cloud.until("vm show pooled", |vm| vm["status"] == "running" && vm["node"] == "host-1").await;
    cloud.servers.remove("host-1");
    cloud.until("vm show pooled", |vm| vm["status"] == "running" && vm["node"] == "host-2").await;
    cloud.ok("node remove host-3 --force");
    cloud.refuses(change, &["'controller-three') does not answer"]);
    assert_eq!(cloud.ok("quorum status")["level"], 3);

    cloud.ok(&format!("quorum remove {} --recovery-key @recovery.key", gone["id"]));
    cloud.until(change, |_| true).await;
    assert_eq!(cloud.ok("quorum status")["level"], level::MIN_SERVED);
    cloud.ok("quorum check");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long PART=offsite"]
async fn the_offsite_bucket_of_0abf1c18_is_read_from_a_real_server() {
    if let Some(why) = vault::missing() {
        return skipped("the off-site bucket of 0abf1c18", &why);
    }
    let _turn = turn(RELEASE);
    let (mut cloud, vault) = (Cloud::unpack(RELEASE), Vault::start().unwrap());
    for (path, object) in cloud.objects() {
        if let Some(key) = path.strip_prefix("/vault/") {
            vault.s3.put_version(key, object.to_vec().into(), 0, 0).await.unwrap();
        }
    }
    cloud.comes_back_from(&vault.s3.url).await;
}

impl Cloud {
    pub(super) async fn works_on_at_level_3(&mut self) {
        self.works_on_at_level_2().await;
        // Both need a secret that the release has sealed.
        let server = self.serve_bucket().await;
        self.ok("offsite sync");
        self.refuses("receiver test pager", &["404"]);
        server.abort();
        drop(server.await);
        assert_eq!(self.ok("quorum status")["level"], level::MIN_SERVED, "only the operator raises it further");
        assert_eq!(self.ok("quorum upgrade")["to"], level::LATEST);
        self.ok("quorum check");
    }

    pub(super) async fn comes_back_from_its_bucket(&mut self) {
        let (server, url) = Mock::start().await;
        server.state().objects = self.objects();
        self.comes_back_from(&format!("{url}/vault")).await;
    }

    /// Restores the cloud on a new controller and a new host, from the bucket and the recovery key alone.
    async fn comes_back_from(&mut self, url: &str) {
        fs::write(self.path("netrc"), vault::NETRC).unwrap();
        let bucket = format!("{url} --keys @netrc --recovery-key @recovery.key");
        self.ok(&format!("offsite verify {bucket}"));
        self.init_again(&format!("--old-site-is-off --from-offsite {bucket}"));
        self.start("controller").await;
        let token = self.ok("quorum token --role agent")["token"].as_str().unwrap().to_owned();
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let host = "--data new --name new --hypervisor simulated --simulated-delay 0 --image-reserve 1MiB";
        self.ok(&format!("agent join {host} --advertise {address} --listen {address} --token {token}"));
        self.start("new").await;
        self.until("vm show web", |vm| vm["status"] == "running" && vm["node"] == "new").await;
        self.until("offsite show", |store| store["downloads"] == 0).await;
        self.ok("image export disk disk.raw");
        assert!(fs::read(self.path("disk.raw")).unwrap() == b"disk\n".repeat(1 << 18)[..1 << 20]);
        assert!(self.ok("invoice show invoice-1").to_string().contains("unlucky"), "the lines of an invoice");
        self.ok("quorum check");
    }
}

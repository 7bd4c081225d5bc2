//! Limits on image transfers when many callers want images of one host.

use api::proto::GetImageBytesRequest;
use tonic::Streaming;

use super::*;
use crate::images::{fetch, obtain};

/// An image size that exceeds all buffers between a host and a client that does not read.
const BYTES: usize = 24 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_takes_neither_all_places_of_people_nor_any_of_hosts() {
    let ca = CertificateAuthority::create("c", &RecoveryKey::new([1; 32])).unwrap();
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let bytes = vec![7; BYTES];
    let digest = Digest::of(&bytes);
    let (_, address) = other_host(&ca, dirs[0].path(), Some(&bytes)).await;
    let open = async |who: &str, share: &str| -> Result<Streaming<Chunk>, ApiError> {
        let mut client = NodeDataClient::new(connect(&address, &host_tls(&shown(&ca, who), None)).unwrap());
        let asked = GetImageBytesRequest { digest: digest.to_string(), offset: 0, share: share.into() };
        Ok(client.get_image_bytes(asked).await?.into_inner())
    };
    // Opens streams that are never read.
    let open_all = async |who: &str, share: &str| {
        let mut held = Vec::new();
        loop {
            match open(who, share).await {
                Ok(stream) => held.push(stream),
                Err(refused) => return (held, refused),
            }
        }
    };
    let (mallory, refused) = open_all("controller-1", "tenant-1").await;
    assert_eq!((mallory.len(), refused.code.as_str()), (8, "overloaded"), "{refused}");
    assert!(refused.message.contains("tenant-1: 8 are allowed a tenant"), "{refused}");
    let (other, _) = open_all("controller-2", "tenant-2").await;
    assert_eq!(other.len(), 8);

    let here = ImageStore::open(dirs[1].path(), 0).unwrap();
    let trust = Trust::open(dirs[1].path(), ca.issue("node-1").unwrap()).unwrap();
    let desired = DesiredImage { digest, size_bytes: BYTES as u64, ..base(vec![address.clone()]) };
    let (hosts, _) = open_all("node-3", "").await;
    assert_eq!(hosts.len(), 16, "whatever people hold");
    let busy = fetch(&here, &trust, &desired, |_| {}).await.unwrap_err();
    assert!(busy.is_passing(), "no failure of the machine that waits for it: {busy}");
    drop(hosts);
    let begun = Instant::now();
    while let Err(busy) = fetch(&here, &trust, &desired, |_| {}).await {
        assert!(busy.is_passing() && begun.elapsed() < DEADLINE, "{busy}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_goes_on_with_the_next_source_where_the_last_one_broke_off() {
    let ca = CertificateAuthority::create("c", &RecoveryKey::new([1; 32])).unwrap();
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let bytes: Vec<u8> = (0..2_000_000u32).map(|i| (i % 241) as u8).collect();
    let (bad, bad_address) = other_host(&ca, dirs[0].path(), Some(&bytes)).await;
    let (_, good_address) = other_host(&ca, dirs[1].path(), Some(&bytes)).await;
    let here = ImageStore::open(dirs[2].path(), 0).unwrap();
    let trust = Trust::open(dirs[2].path(), ca.issue("node-1").unwrap()).unwrap();
    // Corrupts the first source's copy. That source detects the damage and sends nothing.
    let digest = Digest::of(&bytes);
    let file = dirs[0].path().join(format!("images/{digest}"));
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, vec![0; bytes.len()]).unwrap();
    let mut desired = DesiredImage { digest, size_bytes: bytes.len() as u64, ..base(vec![bad_address]) };
    let failed = fetch(&here, &trust, &desired, |_| {}).await.unwrap_err();
    assert!(failed.to_string().contains("damaged"), "{failed}");
    assert_eq!(bad.images.list().unwrap(), []);
    // A partial download exists already.
    std::fs::write(dirs[2].path().join(format!("images/{digest}.partial")), &bytes[..700_000]).unwrap();
    desired.sources.push(good_address);
    let progress = Arc::new(Mutex::new(Vec::new()));
    let seen = progress.clone();
    fetch(&here, &trust, &desired, move |done| seen.lock().unwrap().push(done)).await.unwrap();
    assert!(progress.lock().unwrap().iter().all(|done| *done > 700_000), "what was here was not fetched again");
    assert!(here.verified(digest).is_ok());
    // No host has this image, so none is asked for it.
    let nowhere = DesiredImage { digest: Digest::of(b"nowhere"), ..base(vec![]) };
    let failed = fetch(&here, &trust, &nowhere, |_| {}).await.unwrap_err();
    assert_eq!(failed.to_string(), "no host has a good copy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_passes_on_what_it_has_of_an_image_and_cannot_spoil_it() {
    let ca = CertificateAuthority::create("c", &RecoveryKey::new([1; 32])).unwrap();
    let bytes = vec![7; 8 << 20];
    let digest = Digest::of(&bytes);
    for passed_on in [7, 8] {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let (holder, source) = other_host(&ca, dirs[0].path(), Some(&bytes)).await;
        let (first, ahead) = other_host(&ca, dirs[1].path(), None).await;
        let (second, _) = other_host(&ca, dirs[2].path(), None).await;
        let desired = DesiredImage { digest, size_bytes: bytes.len() as u64, ..base(vec![source]) };
        holder.pipelines.admit(digest, "node-3".into(), ahead);
        std::fs::write(dirs[1].path().join(format!("images/{digest}.partial")), [passed_on; 2000]).unwrap();
        let offer = first.pipelines.offer(&desired);
        let (progress, mut got) = watch::channel(0);
        let first_breaks_off = async move {
            for done in [1000, 2000] {
                offer.send_replace(done);
                got.wait_for(|got| *got == done).await.expect("the bytes come from the host ahead");
            }
        };
        let fetch = obtain(second.fetcher(), &desired, move |done| progress.send_modify(|got| *got = done));
        assert!(std::fs::read(tokio::join!(fetch, first_breaks_off).0.unwrap()).unwrap() == bytes);
    }
}

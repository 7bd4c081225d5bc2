//! Tests rehearsals (test boots of backups) from assignment to report, and the end of a rehearsal that is no longer assigned.

use model::{ImageId, Verdict, assignment::DesiredRehearsal, command::RehearsalReport};

use super::*;

fn desired(world: &World, epoch: u64, expect: &str) -> DesiredRehearsal {
    let bytes = [b"QFI\xfb", &[0; 100][..]].concat();
    let (digest, format, size_bytes) = (store(world.dir.path(), &bytes), ImageFormat::Qcow2, bytes.len() as u64);
    DesiredRehearsal {
        image: ImageId(4),
        epoch,
        vm: VmId(1),
        request: model::RequestId(0),
        size: Capacity { vcpus: 1, memory_bytes: 1 << 20, disk_bytes: 1 << 20 },
        limit_millis: 3_600_000,
        expect: expect.into(),
        kind: Default::default(),
        base: DesiredImage {
            digest,
            format,
            size_bytes,
            virtual_bytes: 1 << 20,
            sources: vec![],
            parents: vec![],
            firmware: Default::default(),
            warm: false,
            parts: Default::default(),
        },
    }
}

fn tell(world: &World, generation: u64, rehearsals: Vec<DesiredRehearsal>) {
    let desired = Assignment { rehearsals, ..(*assignment(generation, vec![])).clone() };
    world.assignment.send(Some(Arc::new(desired))).unwrap();
}

async fn reported(world: &World, epoch: u64) -> RehearsalReport {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let told = world.rehearsals.lock().unwrap().iter().find(|report| report.epoch == epoch).cloned();
        match told {
            Some(report) => return report,
            None => assert!(Instant::now() < deadline, "no report of rehearsal {epoch}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_is_reported_and_ends_when_it_is_no_longer_desired() {
    let world = World::new();
    tell(&world, 1, vec![desired(&world, 7, "")]);
    let report = reported(&world, 7).await;
    assert_eq!(
        (report.image, report.verdict, report.reason.as_str()),
        (ImageId(4), Verdict::Booted, "its guest agent answered")
    );

    // This rehearsal would wait for an hour. The next one of the same backup begins only when it has ended.
    tell(&world, 2, vec![desired(&world, 8, "never said")]);
    let deadline = Instant::now() + DEADLINE;
    while world.hypervisor.rehearsals.load(Ordering::SeqCst) < 2 {
        assert!(Instant::now() < deadline, "the second one does not begin");
        sleep(Duration::from_millis(20)).await;
    }
    tell(&world, 3, vec![desired(&world, 9, "is simulated")]);
    let report = reported(&world, 9).await;
    assert_eq!(report.reason, "its console said 'This machine is simulated: nothing runs and there is no console.'");
    assert!(world.rehearsals.lock().unwrap().iter().all(|report| report.epoch != 8), "nobody asks about it any more");
    assert_eq!(world.hypervisor.inner.guests().unwrap(), [], "a rehearsal is no guest");
}

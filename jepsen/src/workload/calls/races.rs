//! Clients that make a call at one controller the moment that another has acknowledged what it depends on.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::tour::Call;
use tokio::time::sleep;

use super::{Player, TENANT, Worker, refusal};
use crate::client::Answer;

pub const NAMES: &str = "api: a former name finds nothing";
pub const RIGHTS: &str = "api: a deleted user neither writes nor reads";
pub const FIELDS: &str = "api: changes of two fields both hold";

const PAUSE: Duration = Duration::from_millis(60);

pub fn preparation() -> [(&'static str, Value); 3] {
    [
        ("CreateNetwork", json!({ "name": "races", "range": "10.7.0.0/24" })),
        ("CreateVm", json!({ "name": "name-0", "image": "base", "flavor": "tiny", "network": "races" })),
        ("CreateTargetGroup", json!({ "name": "races", "network": "races", "port": 80 })),
    ]
}

fn call(name: &str, request: Value) -> Call {
    Call::new(name, request).of(TENANT)
}

impl Player {
    /// Renames a machine, then changes the machine of the former name.
    pub(super) async fn rename(mut self) {
        for number in 0.. {
            let (old, new) = (format!("name-{number}"), format!("name-{}", number + 1));
            let Some((first, Answer::Ok(_))) = self.settle(&call("SetVm", json!({ "vm": old, "name": new }))).await
            else {
                return;
            };
            let second = self.other_than(&first.name);
            let change = call("SetVmDiskLimit", json!({ "vm": old, "disk_iops": 100 + number }));
            let answer = self.attempt(&second, &Worker::request_id(), &change).await;
            self.must_be_refused(NAMES, &second, &answer, "not-found");
            sleep(PAUSE).await;
        }
    }

    /// Makes a user, whom a controller gets to know. Deletes the user, and uses the token there.
    pub(super) async fn revoke(mut self) {
        for number in 0.. {
            let name = format!("short-{number}");
            let user = call("CreateUser", json!({ "name": name, "role": "member" }));
            let Some((_, Answer::Ok(made))) = self.settle(&user).await else { return };
            let second = self.0.client().with_token(made["token"].as_str().unwrap_or_default());
            let read = call("ListSecurityGroups", json!({}));
            second.call("", &read).await;
            let Some((_, Answer::Ok(_))) = self.settle(&call("DeleteUser", json!({ "name": name }))).await else {
                return;
            };
            let write = call("SetParameter", json!({ "key": "by-nobody", "value": name }));
            let answer =
                self.attempt(&second, &Worker::request_id(), if number % 3 == 0 { &read } else { &write }).await;
            self.must_be_refused(RIGHTS, &second, &answer, "unauthenticated");
            sleep(PAUSE).await;
        }
    }

    /// Changes two fields of one thing at two controllers at once.
    pub(super) async fn amend(mut self) {
        for number in (1..=10).cycle() {
            let (one, other) = self.two();
            let [rise, fall] =
                ["rise", "fall"].map(|field| call("SetTargetGroup", json!({ "name": "races", field: number })));
            let ids = [Worker::request_id(), Worker::request_id()];
            let mut answers: [_; 2] = tokio::join!(one.call(&ids[0], &rise), other.call(&ids[1], &fall)).into();
            // An attempt whose outcome is unknown must not arrive in a later round.
            for ((answer, id), call) in answers.iter_mut().zip(&ids).zip([&rise, &fall]) {
                while !matches!(answer, Answer::Ok(_)) && !self.0.shared.is_over() {
                    sleep(PAUSE).await;
                    *answer = self.0.client().call(id, call).await;
                }
            }
            let Some((at, Some(group))) = self.read("", &Call::read("GetTargetGroup races", TENANT)).await else {
                return;
            };
            let seen = json!({ "set": number, "rise": group["rise"], "fall": group["fall"] });
            self.observe(FIELDS, &at, group["rise"] == number && group["fall"] == number, seen);
            sleep(PAUSE).await;
        }
    }

    fn other_than(&mut self, name: &str) -> crate::client::Client {
        let (one, other) = self.two();
        if one.name == name { other } else { one }
    }

    fn must_be_refused(&self, promise: &str, at: &crate::client::Client, answer: &Answer<Value>, code: &str) {
        let seen = if matches!(answer, Answer::Ok(_)) { Some("success") } else { refusal(answer) };
        if let Some(seen) = seen {
            self.observe(promise, at, seen == code, json!({ "expected": code, "answer": seen }));
        }
    }
}

//! Decides which certificates belong to members of this quorum, for incoming and outgoing connections.
//!
//! A certificate names its cluster epoch, and only the recovery key can create an authority for a later epoch. So contact with a
//! member of a later epoch proves that the quorum was rebuilt without this controller. Nothing else proves that.

use std::sync::Arc;

use api::tls::{Credentials, Holder, Judge};
use model::{ControllerId, Digest};
use tokio::sync::watch;

use crate::{machine::Machine, status::Fenced};

#[derive(Clone)]
pub struct Trust {
    machine: Machine,
    /// This member's credentials. Their cluster epoch never changes while the process runs.
    credentials: Credentials,
    epoch: u64,
    /// Set when a member of a later epoch was met.
    fenced: watch::Sender<Option<Fenced>>,
}

impl Trust {
    pub fn new(machine: Machine, credentials: Credentials, epoch: u64, fenced: watch::Sender<Option<Fenced>>) -> Self {
        Self { machine, credentials, epoch, fenced }
    }

    /// Returns the id of the member that holds this verified certificate.
    ///
    /// # Errors
    /// The reason why the holder is no member, in a few words.
    pub fn member(&self, holder: &Holder) -> Result<ControllerId, String> {
        let id: ControllerId = holder.name.parse().map_err(|()| "it is no controller".to_owned())?;
        let (theirs, own) = (holder.authority.epoch, self.epoch);
        if theirs != own {
            if theirs > own {
                let fenced = Fenced { by: id, epoch: theirs, own };
                self.fenced.send_if_modified(|known| known.replace(fenced).is_none());
            }
            return Err(format!(
                "{id} is of cluster epoch {theirs} and this controller of {own}: they are not of one quorum"
            ));
        }
        let known = |key: &Digest| {
            self.machine.read(|state, _| {
                let row = state.controllers().get(&id)?;
                Some((row.removed, !row.keys.are_known() || row.keys.contain(key)))
            })
        };
        match known(&holder.key) {
            Some((false, true)) => Ok(id),
            Some((true, _)) => Err(format!("{id} was removed from the quorum")),
            Some((false, false)) => Err(format!("the key is not the one by which the quorum knows {id}")),
            // The controller is unknown. It may have joined after this member's last log entry, or this member may be new and know
            // no others yet.
            None => match self.credentials.identity().holder() {
                Ok(own) if holder.authority >= own.authority => Ok(id),
                _ => Err(format!("{id} is unknown, and was certified by an authority that was exchanged")),
            },
        }
    }

    /// Returns the certificate check for connections to other members.
    pub fn judge(&self) -> Judge {
        let trust = self.clone();
        Arc::new(move |holder| trust.member(holder).map(drop))
    }
}

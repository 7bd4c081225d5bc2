//! Decides which certificates belong to members of this quorum, for incoming and outgoing connections.
//!
//! A certificate names its cluster epoch, and only the recovery key can create an authority for a later epoch. So contact with a
//! member of a later epoch proves that the quorum was rebuilt without this controller. Nothing else proves that.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use api::tls::{Credentials, Holder, Judge};
use model::{ControllerId, Digest};
use tokio::sync::watch;

use crate::{machine::Machine, status::Fenced};

/// Time for which a wrong answer is remembered. A member that is missed is called far more often.
const LATELY: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Trust {
    machine: Machine,
    /// This member's credentials. Their cluster epoch never changes while the process runs.
    credentials: Credentials,
    epoch: u64,
    /// Who last answered in place of each member, and when.
    instead: Arc<Mutex<BTreeMap<ControllerId, (ControllerId, Instant)>>>,
    fenced: watch::Sender<Option<Fenced>>,
}

impl Trust {
    pub fn new(machine: Machine, credentials: Credentials, epoch: u64, fenced: watch::Sender<Option<Fenced>>) -> Self {
        Self { machine, credentials, epoch, instead: Arc::default(), fenced }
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
                self.fence(Fenced::Rebuilt { by: id, epoch: theirs, own });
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

    /// Returns whether the quorum has removed the holder, as opposed to not knowing it.
    pub fn has_removed(&self, holder: &Holder) -> bool {
        let is_removed = |id| self.machine.read(|state, _| state.controllers().get(&id).is_some_and(|row| row.removed));
        holder.authority.epoch == self.epoch && holder.name.parse().is_ok_and(is_removed)
    }

    /// Ends this controller's part. The first reason counts.
    pub fn fence(&self, why: Fenced) {
        self.fenced.send_if_modified(|known| known.is_none() && known.replace(why).is_none());
    }

    /// Returns the certificate check for a connection to the member `id`. No other member may answer: it would count twice.
    pub fn judge(&self, id: ControllerId) -> Judge {
        let trust = self.clone();
        Arc::new(move |holder| match trust.member(holder)? {
            found if found == id => Ok(()),
            found => {
                trust.instead.lock().unwrap_or_else(PoisonError::into_inner).insert(id, (found, Instant::now()));
                Err(format!("it answers at the address of {id}"))
            }
        })
    }

    pub fn answers_instead(&self, id: ControllerId) -> Option<ControllerId> {
        let instead = self.instead.lock().unwrap_or_else(PoisonError::into_inner);
        instead.get(&id).filter(|(_, at)| at.elapsed() < LATELY).map(|(found, _)| *found)
    }
}

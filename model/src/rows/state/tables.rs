//! Code that is the same for every table, generated from the list of tables in `state.rs`.

use serde::Serialize;

use crate::{Digest, Owned, RequestId, Resource, State, TenantId, Timestamp, id::Key};

/// Receives rows of all types.
pub trait RowVisitor {
    fn row<V: Serialize>(&mut self, table: &'static str, key: String, row: &V);
}

macro_rules! as_written {
    ($($Key:ty),*) => {
        $(impl Key for $Key {
            fn text(&self) -> String {
                self.to_string()
            }
        })*
    };
}

as_written!(u8, u32, u64, String, Digest, Resource, RequestId);

impl Key for Timestamp {
    fn text(&self) -> String {
        self.0.to_string()
    }
}

impl<A: Key, B: Key> Key for (A, B) {
    fn text(&self) -> String {
        format!("{}/{}", self.0.text(), self.1.text())
    }
}

pub(super) fn owned_row<T: Owned>(state: &State, number: u64) -> Option<(TenantId, String, bool)> {
    T::table(state).get(&T::Id::from(number)).map(|row| (row.tenant(), row.name(), row.is_there()))
}

/// Indexes the names in a table whose rows have an `owner`.
macro_rules! index_names {
    (owner, $index:ident, $table:expr) => {
        $table.values().for_each(|row| $index.add_name(row))
    };
    ($whose:ident, $index:ident, $table:expr) => {};
}

/// Expands to the statement only for a table whose rows have an `owner`.
macro_rules! if_owned {
    (owner, $statement:expr) => {
        $statement
    };
    ($whose:ident, $statement:expr) => {};
}

/// Lets a row be `Owned` if `index_names` covers its table.
macro_rules! mark_indexed {
    (owner, $Row:ty) => {
        impl crate::owned::Indexed for $Row {}
    };
    ($whose:ident, $Row:ty) => {};
}

/// Declares the tables of the state. Each line has the form `number table: Key, Row => reader watched as Noun: whose;`.
///
/// The number is the table's on disk, for ever. `whose` is a function of `change.rs`, for things that watchers hear of.
macro_rules! tables {
    ($(
        $(#[$doc:meta])*
        $number:literal $table:ident: $Key:ty, $Row:ty $(=> $read:ident $(watched as $Noun:ident: $whose:ident)?)?;
    )*) => {
        /// The replicated state of the cloud. It is equal on every replica at the same log index.
        #[derive(Clone, Debug)]
        pub struct State {
            $($(#[$doc])* pub(crate) $table: Table<$Key, $Row>,)*
            pub(crate) index: index::Noted,
            /// The networks whose hosts `take_woken` returns.
            woken_networks: BTreeSet<NetworkId>,
            /// Further hosts that it returns.
            woken: BTreeSet<NodeId>,
            /// Volumes and bases that the entry being applied has yet to settle.
            pub(crate) unsettled: BTreeSet<crate::JobId>,
            /// Pending images whose machines the entry being applied has changed.
            pub(crate) unsettled_images: BTreeSet<ImageId>,
            /// See `keeping_images`.
            kept_images: BTreeSet<ImageId>,
            /// VMs whose derived recovery policy the entry being applied may have changed.
            pub(crate) unsettled_policies: BTreeSet<VmId>,
            /// Rows for the archive that `drain_changes` has not given out yet.
            pub(crate) archived: Vec<RowChange>,
            /// See `take_history`.
            pub(crate) history: Vec<crate::history::Undo>,
            hash: u128,
        }

        $($($(mark_indexed!($whose, $Row);)?)?)*

        impl Default for State {
            fn default() -> Self {
                let mut state = Self {
                    $($table: Table::new($number),)*
                    index: index::Noted::default(),
                    woken_networks: BTreeSet::new(),
                    woken: BTreeSet::new(),
                    unsettled: BTreeSet::new(),
                    unsettled_images: BTreeSet::new(),
                    kept_images: BTreeSet::new(),
                    unsettled_policies: BTreeSet::new(),
                    archived: Vec::new(),
                    history: Vec::new(),
                    hash: 0,
                };
                state.cluster.put(0, Cluster::default());
                state
            }
        }

        /// Read access to the tables.
        impl State {
            $($(pub fn $read(&self) -> &Table<$Key, $Row> {
                &self.$table
            })?)*

            fn index_names(&self, index: &mut Index) {
                $($($(index_names!($whose, index, self.$table);)?)?)*
            }

            /// Returns the tenant and the name of a row of any noun, and whether it is there for its owner.
            pub(crate) fn owned_row(&self, noun: Noun, number: u64) -> Option<(TenantId, String, bool)> {
                $($($(if_owned!($whose, if noun == Noun::$Noun {
                    return tables::owned_row::<$Row>(self, number);
                });)?)?)*
                None
            }

            /// Writes the id of a tenant's thing as people read it: `vm-17`.
            pub fn id_text(noun: Noun, number: u64) -> String {
                $($($(if_owned!($whose, if noun == Noun::$Noun {
                    return <$Key>::from(number).to_string();
                });)?)?)*
                format!("{noun}-{number}")
            }

            /// Returns the rows of tenants that were removed since the last call.
            fn take_removed(&mut self) -> Vec<(Noun, u64)> {
                let mut rows = Vec::new();
                $($($(if_owned!($whose, self.$table.take_removed(|id| rows.push((Noun::$Noun, u64::from(id)))));)?)?)*
                $(self.$table.take_removed(drop);)*
                rows
            }

            /// See [`Table::hash_of`].
            pub(crate) fn hash_of_rows(&self, table: u8, key: Option<&[u8]>) -> u128 {
                match table {
                    $($number => self.$table.hash_of(key),)*
                    _ => 0,
                }
            }

            /// Shows every row, in the order of tables and keys.
            pub fn visit_rows(&self, visitor: &mut impl RowVisitor) {
                $(for (key, row) in self.$table.iter() {
                    visitor.row(stringify!($table), Key::text(key), row);
                })*
            }

            /// Iterates over kind, id and tenant of the resources whose key does not identify their tenant.
            pub fn owners(&self) -> impl Iterator<Item = ((Noun, String), TenantId)> {
                let mut owners = Vec::new();
                $($($(for (key, row) in self.$table.iter().take_while(|_| !Noun::$Noun.names_its_owner()) {
                    if let (id, Owner::Tenant(tenant)) = change::$whose(key, Some(row)) {
                        owners.push(((Noun::$Noun, id), tenant));
                    }
                })?)?)*
                owners.into_iter()
            }

            /// Returns what changed since the last call, without encoding rows. Called after each entry, it tells what that
            /// entry changed.
            pub fn note_changes(&mut self) -> Vec<Change> {
                let mut changes = Vec::new();
                $($($(self.$table.note(|key, row| {
                    let (id, owner) = change::$whose(key, row);
                    changes.push(Change { noun: Noun::$Noun, id, owner, present: row.is_some() });
                });)?)?)*
                changes
            }
        }

        /// Persistence: exports changed rows, and loads all rows.
        impl State {
            /// Returns the current contents of the rows that changed since the last call. From then on the state's hash includes
            /// them.
            pub fn drain_changes(&mut self) -> Vec<RowChange> {
                let mut changes = Vec::new();
                $(self.$table.drain(&mut changes, &mut self.hash);)*
                changes.append(&mut self.archived);
                changes
            }

            pub(crate) fn keep_tables(&mut self) {
                $(if crate::history::is_kept($number) {
                    self.$table.keep(|row| crate::format::encode(row));
                })*
            }

            /// Returns a copy that records no history, which takes two fifths of the time of a VM's change.
            pub(crate) fn without_history(&self) -> Self {
                let mut copy = self.clone();
                $(copy.$table.stop_keeping();)*
                copy
            }

            pub(crate) fn rows_before(&mut self) -> Vec<crate::history::Before> {
                let mut rows = Vec::new();
                $(self.$table.take_before(&mut rows);)*
                rows
            }

            pub fn row_count(&self) -> usize {
                [$(self.$table.len(),)*].iter().sum()
            }

            /// Every row as it goes to disk, in the order of tables and keys.
            pub fn rows(&self) -> impl Iterator<Item = RowChange> {
                let tables: [Box<dyn Iterator<Item = RowChange> + '_>; _] = [$(Box::new(self.$table.encoded()),)*];
                tables.into_iter().flatten()
            }

            /// Rebuilds the state from what `drain_changes` gave out.
            ///
            /// # Errors
            /// When a row is of an unknown table or does not decode.
            pub fn load(rows: impl Iterator<Item = (u8, Vec<u8>, Vec<u8>)>) -> Result<Self, LoadError> {
                let mut state = Self::default();
                for (table, key, row) in rows {
                    match table {
                        $($number => state.$table.load(&key, &row, &mut state.hash)?,)*
                        crate::archive::TABLE => {}
                        _ => return Err(LoadError { table, reason: "no such table in this version".into() }),
                    }
                }
                state.cluster.settle();
                *state.index = Index::of(&state);
                Ok(state)
            }
        }
    };
}

//! Tests that undoing the entries of any log, newest first, passes through every earlier state.

use super::*;

type Rows = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

fn kept(state: &State) -> Rows {
    state.rows().filter(|it| history::is_kept(it.table)).map(|it| ((it.table, it.key), it.row.unwrap())).collect()
}

/// Returns the rows as a reader of the past gets them.
fn read(rows: &Rows) -> Rows {
    let rows = rows.clone().into_iter().map(|((table, key), mut row)| {
        if table == history::VMS {
            let (ssh_keys, user_data, password_hash) = Default::default();
            row = format::encode(&Vm { ssh_keys, user_data, password_hash, ..format::decode(&row).unwrap() });
        }
        (table, key, row)
    });
    kept(&State::earlier(rows, Timestamp(0)).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, ..config() })]

    #[test]
    fn the_history_gives_every_earlier_state(dice in dice(ENTRIES)) {
        let (mut state, mut steps) = (State::default(), Vec::new());
        state.keep_history();
        for (index, (entry, _)) in (1..).zip(log_of(&dice)) {
            let before = kept(&state);
            drop(state.apply(index, &entry));
            steps.push((before, state.take_history()));
        }
        let mut rows = kept(&state);
        for (before, undos) in steps.into_iter().rev() {
            for (table, key, row) in undos.into_iter().flat_map(|undo| undo.rows) {
                rows.remove(&(table, key.clone()));
                rows.extend(row.map(|row| ((table, key), row)));
            }
            prop_assert_eq!(read(&rows), read(&before));
        }
    }
}

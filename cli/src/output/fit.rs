//! Lays out a table that is wider than the terminal. Ids, names and numbers are never broken: sentences wrap, and the columns that
//! still do not fit go below their row.

use comfy_table::{CellAlignment, ColumnConstraint, Table, Width, presets::NOTHING};

use super::{GAP, finish, printable};

/// A cell up to this width stays on one line, and a longer one gets at least this width. A date with its time fits.
const MIN_WRAP_WIDTH: usize = 24;

/// `natural` has the width of each column's longest line.
pub(super) fn render(header: &[&str], rows: &[Vec<String>], natural: &[u16], terminal: usize) -> String {
    let names: Vec<String> = header.iter().map(|name| name.trim_start_matches('>').to_owned()).collect();
    let widths = widths(rows, natural, terminal);
    let mut lines = vec![line(header, &names, &widths)];
    for row in rows {
        lines.push(line(header, row, &widths));
        let below = names.iter().zip(row).skip(widths.len()).filter(|(_, value)| !value.is_empty());
        let pairs = below.map(|(name, value)| (format!("{}: {value}", name.to_lowercase()), value.chars().count()));
        let (short, long): (Vec<_>, Vec<_>) = pairs.partition(|(_, width)| *width <= MIN_WRAP_WIDTH);
        let short = short.into_iter().map(|(pair, _)| pair).collect::<Vec<_>>().join("; ");
        for text in [short].into_iter().chain(long.into_iter().map(|(pair, _)| pair)).filter(|it| !it.is_empty()) {
            lines.push(line(&[], &[String::new(), text], &[GAP, terminal.saturating_sub(2 * GAP).max(1)]));
        }
    }
    lines.join("\n")
}

/// Returns the widths of the first columns, as many as fit.
fn widths(rows: &[Vec<String>], natural: &[u16], terminal: usize) -> Vec<usize> {
    // The last column needs no gap.
    let (mut widths, mut free) = (Vec::new(), terminal + GAP);
    for (column, natural) in natural.iter().enumerate() {
        let words = rows.iter().filter_map(|row| row.get(column)).flat_map(|cell| cell.split_whitespace());
        let longest_word = words.map(|word| word.chars().count()).max().unwrap_or(0);
        let width = usize::from(*natural).min(longest_word.max(MIN_WRAP_WIDTH));
        let Some(left) = free.checked_sub(width + GAP) else { break };
        widths.push(width);
        free = left;
    }
    if widths.is_empty() {
        return vec![terminal];
    }
    for _ in 0..free {
        let wrapped = widths.iter_mut().zip(natural).filter(|(width, natural)| **width < usize::from(**natural));
        let Some(narrowest) = wrapped.map(|(width, _)| width).min() else { break };
        *narrowest += 1;
    }
    widths
}

fn line(header: &[&str], cells: &[String], widths: &[usize]) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).add_row(cells.iter().take(widths.len()).map(|cell| printable(cell)));
    for (index, (column, width)) in table.column_iter_mut().zip(widths).enumerate() {
        let padded = u16::try_from(width + GAP).unwrap_or(u16::MAX);
        column.set_constraint(ColumnConstraint::Absolute(Width::Fixed(padded)));
        if header.get(index).is_some_and(|name| name.starts_with('>')) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    finish(&mut table)
}

#[cfg(test)]
mod tests {
    use crate::output::Rows;

    fn controllers(health: &str) -> Rows {
        let row = ["controller-1", "192.0.2.1:7470", "1 GiB/64 GiB", "", health].map(String::from).to_vec();
        Rows::new(&["ID", "ADDRESS", ">MEMORY", "NOTE", "HEALTH"], [row])
    }

    #[test]
    fn columns_that_do_not_fit_go_below_their_row() {
        let wanted = "ID            ADDRESS\ncontroller-1  192.0.2.1:7470\n    memory: 1 GiB/64 GiB; health: ok";
        assert_eq!(controllers("ok").render(Some(40)), wanted);
    }

    #[test]
    fn no_width_overflows_or_breaks_a_word() {
        let table = controllers("degraded: its disk is slow, and it hands leadership to another controller");
        let whole = table.render(Some(u16::MAX)).to_lowercase();
        for width in 1..140 {
            let text = table.render(Some(width)).to_lowercase();
            if width >= 20 {
                assert!(text.lines().all(|line| line.chars().count() <= width.into()), "{width}:\n{text}");
                let mut words = whole.split_whitespace().filter(|word| *word != "note");
                assert!(words.all(|word| text.contains(word)), "{width}:\n{text}");
            }
        }
    }
}

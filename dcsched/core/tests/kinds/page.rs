//! Reads the tables of docs/design/job-kinds.md.

use std::collections::BTreeMap;

/// Returns the cells by the headings of their row and column. A message's number, such as `(2)`, is replaced by its
/// source and text, such as `(core: job 1 has ended)`.
pub fn read_cells(page: &str) -> BTreeMap<(&str, &str), String> {
    let mut cells = BTreeMap::new();
    let mut messages = Vec::new();
    let mut headings = Vec::new();
    for line in page.lines() {
        if !line.starts_with('|') {
            headings.clear();
            continue;
        }
        let row: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        match headings.first() {
            None => headings = row,
            Some(_) if line.starts_with("|---") => {}
            Some(&"kind") => {
                assert_eq!(row.len(), headings.len(), "{line}");
                for (column, cell) in headings.iter().zip(&row).skip(1) {
                    let earlier = cells.insert((row[0], *column), (*cell).to_owned());
                    assert_eq!(earlier, None, "the page has {}, {column} twice", row[0]);
                }
            }
            Some(&"number") => messages.push(row),
            Some(_) => {}
        }
    }
    for message in messages {
        let [number, source, text] = message[..] else { panic!("{message:?} is no message") };
        assert!(cells.values().any(|cell| cell.contains(number)), "no cell has the message {number}");
        for cell in cells.values_mut() {
            *cell = cell.replace(number, &format!("({source}: {})", text.trim_matches('`')));
        }
    }
    cells
}

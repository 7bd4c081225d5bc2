//! Extracts the manual's commands, as a reader would copy them. A code block that a test runs has a name after its language,
//! which the rendered page does not show: ```` ```sh first-controller ````.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

pub fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// Returns the name and the commands of each named block, in the order of the text.
pub fn named_blocks(text: &str) -> Vec<(&str, String)> {
    let (mut blocks, mut lines) = (Vec::new(), text.lines());
    while let Some(line) = lines.next() {
        let Some(name) = line.strip_prefix("```sh ") else { continue };
        let commands: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        blocks.push((name, commands.join("\n") + "\n"));
    }
    blocks
}

pub struct Manual {
    blocks: BTreeMap<String, String>,
    unread: RefCell<Vec<String>>,
}

impl Manual {
    /// Reads the operator's pages.
    ///
    /// # Panics
    /// When they cannot be read, or two blocks have one name.
    pub fn read() -> Self {
        let pages = fs::read_dir(docs().join("operating")).expect("the manual is there").flatten();
        Self::parse(&pages.map(|page| fs::read_to_string(page.path()).expect("a page is text")).collect::<String>())
    }

    /// Does the same as `read` for the tutorial.
    pub fn tutorial() -> Self {
        Self::parse(&fs::read_to_string(docs().join("tutorial.md")).expect("the tutorial is there"))
    }

    fn parse(text: &str) -> Self {
        let mut blocks = BTreeMap::new();
        for (name, commands) in named_blocks(text) {
            let before = blocks.insert(name.to_owned(), commands);
            assert!(before.is_none(), "two blocks of the manual are called {name}");
        }
        let unread = RefCell::new(blocks.keys().cloned().collect());
        Self { blocks, unread }
    }

    /// Returns the commands under this name.
    ///
    /// # Panics
    /// When the manual has no such block.
    pub fn says(&self, name: &str) -> &str {
        self.unread.borrow_mut().retain(|unread| unread != name);
        self.blocks.get(name).unwrap_or_else(|| panic!("no block of the manual is called {name}"))
    }

    /// Returns the names of the blocks that no test has requested.
    pub fn unread(&self) -> Vec<String> {
        self.unread.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_found_by_its_name_and_one_without_is_left_out() {
        let manual = Manual::parse("# One\n```sh\nno\n```\n```sh first\na\nb\n```\ntext\n```sh second\nc\n```\n");
        assert_eq!(manual.says("first"), "a\nb\n");
        assert_eq!(manual.unread(), ["second"]);
    }
}

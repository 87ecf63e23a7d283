//! Lists the pages of the manual, which `rhumb up --search` indexes.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let docs = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../../docs");
    let mut list = String::new();
    for directory in ["concepts", "tasks"] {
        println!("cargo::rerun-if-changed={}", docs.join(directory).display());
        let mut pages: Vec<_> =
            fs::read_dir(docs.join(directory))?.map(|it| Ok(it?.path())).collect::<std::io::Result<_>>()?;
        pages.sort();
        for page in pages.iter().filter(|page| page.extension().is_some_and(|it| it == "md")) {
            writeln!(list, "({:?}, include_str!({page:?})),", page.strip_prefix(&docs)?)?;
        }
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("pages.rs"), format!("&[{list}]"))?)
}

//! Lists the files of `chaos/drills`, so that a new drill needs no line of Rust.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let drills = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("drills");
    println!("cargo::rerun-if-changed={}", drills.display());
    let mut list = String::from("&[");
    for directory in [drills.clone(), drills.join("incidents")] {
        let mut files: Vec<PathBuf> =
            fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        files.retain(|file| file.extension().is_some_and(|kind| kind == "toml"));
        files.sort();
        for file in files {
            list += &format!("({:?}, include_str!({file:?})),", file.file_stem().unwrap_or_default());
        }
    }
    let out = env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?;
    fs::write(Path::new(&out).join("built_in.rs"), list + "]")
}

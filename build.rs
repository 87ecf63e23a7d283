//! Aligns the program so that its code can lie on huge pages: see `src/role/huge_pages.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg=-Wl,-z,max-page-size=0x200000");
}

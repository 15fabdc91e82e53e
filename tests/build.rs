//! Restores the `inbox.sql` of each released version from its patch, for `support/releases.rs`.

use std::{env, error::Error, fs, path::Path, process::Command};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../sql/released");
    let folder = env::var("OUT_DIR")?;
    for entry in fs::read_dir("../sql/released")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let restored = name.strip_suffix(".patch");
        let Some(restored) = restored.filter(|it| it.starts_with("inbox--")) else {
            continue;
        };
        let file = fs::File::create(Path::new(&folder).join(restored))?;
        let mut script = Command::new("../scripts/released.sh");
        if !script.arg(restored).stdout(file).status()?.success() {
            return Err(format!("cannot apply {name}").into());
        }
    }
    Ok(())
}

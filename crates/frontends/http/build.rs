//! Embeds the web UI from `web/dist`, if it has been built.
#![allow(clippy::print_stdout)] // Cargo reads directives from stdout.

use flate2::{Compression, read::GzEncoder};
use fnv::FnvHasher;
use std::fmt::Write;
use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Size limit for the web UI. It is normally a few hundred kilobytes, so exceeding this indicates a
/// broken build.
const ASSET_BYTES_MAX: usize = 4 << 20;

/// File extension, content type, and whether to compress.
const CONTENT_TYPES: &[(&str, &str, bool)] = &[
    ("html", "text/html; charset=utf-8", true),
    ("js", "text/javascript; charset=utf-8", true),
    ("css", "text/css; charset=utf-8", true),
    ("svg", "image/svg+xml", true),
    ("json", "application/json", true),
    ("webmanifest", "application/manifest+json", true),
    ("txt", "text/plain; charset=utf-8", true),
    ("ico", "image/x-icon", true),
    ("png", "image/png", false),
    ("woff2", "font/woff2", false),
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let manifest_dir = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let web = manifest_dir.join("../../../web");
    let dist = web.join("dist");
    // Watch only an existing directory. Cargo would rebuild every time for a missing path.
    if let Some(watched) = [&dist, &web].into_iter().find(|p| p.is_dir()) {
        println!("cargo::rerun-if-changed={}", watched.display());
    }

    let mut files = Vec::new();
    if dist.join("index.html").is_file() {
        collect_files(&dist, &mut files)
            .unwrap_or_else(|e| panic!("cannot read the web UI in {}: {e}", dist.display()));
    }
    files.sort();
    let bytes: u64 = files
        .iter()
        .map(|f| fs::metadata(f).map_or(0, |m| m.len()))
        .sum();
    assert!(
        bytes <= ASSET_BYTES_MAX as u64,
        "the web UI is {bytes} bytes; the limit is {ASSET_BYTES_MAX}"
    );

    let mut table = "static FILES: &[File] = &[\n".to_string();
    for (i, file) in files.iter().enumerate() {
        let path = file
            .strip_prefix(&dist)
            .expect("the file is inside web/dist")
            .to_str()
            .unwrap_or_default();
        embed_file(&mut table, i, path, file, &out)
            .unwrap_or_else(|e| panic!("cannot embed {}: {e}", file.display()));
    }
    table += "];\n";
    fs::write(out.join("assets.rs"), table).expect("OUT_DIR is writable");
}

fn collect_files(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        match path.is_dir() {
            true => collect_files(&path, files)?,
            // Source maps are only needed during development.
            false if path.extension().is_some_and(|e| e == "map") => {}
            false => files.push(path),
        }
    }
    Ok(())
}

/// Copies a file and its compressed form to `out`, and appends its entry to `table`.
fn embed_file(table: &mut String, i: usize, path: &str, file: &Path, out: &Path) -> io::Result<()> {
    let plain = fs::read(file)?;
    let error =
        |reason: &str| io::Error::other(format!("{reason}; see crates/frontends/http/build.rs"));
    if path.is_empty()
        || !path
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_./".contains(&b))
    {
        return Err(error(
            "file names may contain only letters, digits, `-`, `_` and `.`",
        ));
    }
    let extension = path.rsplit('.').next().unwrap_or_default();
    let known = CONTENT_TYPES.iter().find(|(e, _, _)| *e == extension);
    let (_, content_type, compressible) =
        known.ok_or_else(|| error(&format!("unknown file extension .{extension}")))?;

    fs::write(out.join(i.to_string()), &plain)?;
    let gzip = match compressible {
        true => {
            let mut encoder = GzEncoder::new(&plain[..], Compression::best());
            let mut compressed = fs::File::create(out.join(format!("{i}.gz")))?;
            io::copy(&mut encoder, &mut compressed)?;
            format!("Some(include_bytes!(concat!(env!(\"OUT_DIR\"), \"/{i}.gz\")))")
        }
        false => "None".to_string(),
    };

    // Vite adds a content hash to the names of files in `assets/`.
    let hashed = path.starts_with("assets/");
    let path = if path == "index.html" { "" } else { path };
    let etag = content_hash(&plain);
    writeln!(
        table,
        "File {{ path: \"/{path}\", content_type: \"{content_type}\", hashed: {hashed}, etag: \
         \"W/\\\"{etag:016x}\\\"\", plain: include_bytes!(concat!(env!(\"OUT_DIR\"), \"/{i}\")), \
         gzip: {gzip} }},"
    )
    .map_err(io::Error::other)
}

/// Computes the FNV-1a hash used for entity tags.
fn content_hash(bytes: &[u8]) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

//! Runs a test as on kernels with pages of 4, 16 and 64 KiB, which `kernel.c` emulates.

use std::process::Command;

/// Holds the emulated page size in a test's child process.
const EMULATED: &str = "EMULATED_PAGE_SIZE";

/// Runs the calling test again in a child process for each page size, where it calls `test` with
/// that size. Programs that the test starts see the same size. No machine can emulate pages that
/// are smaller than its own.
pub(crate) fn with_each_page_size(test: impl FnOnce(usize)) {
    let own = rustix::param::page_size();
    if let Ok(emulated) = std::env::var(EMULATED) {
        assert_eq!(emulated, own.to_string(), "the emulation is not loaded");
        return test(own);
    }
    let thread = std::thread::current();
    let name = thread.name().expect("a test's thread has the test's name");
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let source = folder.path().join("kernel.c");
    std::fs::write(&source, include_str!("kernel.c")).unwrap();
    let larger = [16 << 10, 64 << 10].into_iter().filter(|page| *page > own);
    for page in [own].into_iter().chain(larger) {
        let library = folder.path().join(format!("{page}.so"));
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", &format!("-DPAGE={page}"), "-o"])
            .args([&library, &source])
            .arg("-ldl")
            .status();
        assert!(compiled.unwrap().success());
        let done = Command::new(std::env::current_exe().unwrap())
            .args(["--include-ignored", "--exact", name])
            .env("LD_PRELOAD", library)
            .env(EMULATED, page.to_string())
            .output()
            .unwrap();
        let printed = [done.stdout, done.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        let has_passed = done.status.success() && printed.contains(" 1 passed");
        assert!(has_passed, "with pages of {page} bytes: {printed}");
    }
}

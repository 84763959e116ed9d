//! Files in one gzip file, without their pages of zeros: frames and journals are mostly holes.
//!
//! ```text
//! file  | name_len u32 | name | len u32 | pages u32 | page ..
//! page  | offset u32 | 4096 bytes, or fewer at the file's end
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use ramkeep_wire::bytes::Reader;

const PAGE: usize = 4096;

#[derive(Default)]
pub(crate) struct Archive(BTreeMap<String, SparseFile>);

struct SparseFile {
    len: usize,
    pages: Vec<(usize, Vec<u8>)>,
}

impl Archive {
    pub(crate) fn add(&mut self, name: &str, bytes: &[u8]) {
        let pages = (0..).step_by(PAGE).zip(bytes.chunks(PAGE));
        let pages = pages.filter(|(_, page)| **page != [0; PAGE][..page.len()]);
        let pages = pages.map(|(at, page)| (at, page.to_vec())).collect();
        let len = bytes.len();
        self.0.insert(name.to_owned(), SparseFile { len, pages });
    }

    /// Adds the files below the folder `name` in `root`.
    pub(crate) fn add_folder(&mut self, root: &Path, name: &str) {
        for entry in fs::read_dir(root.join(name)).unwrap().map(Result::unwrap) {
            let name = format!("{name}/{}", entry.file_name().display());
            match entry.path().is_dir() {
                true => self.add_folder(root, &name),
                false => self.add(&name, &fs::read(entry.path()).unwrap()),
            }
        }
    }

    pub(crate) fn file(&self, name: &str) -> Vec<u8> {
        let file = &self.0[name];
        let mut bytes = vec![0; file.len];
        for (at, page) in &file.pages {
            bytes[*at..][..page.len()].copy_from_slice(page);
        }
        bytes
    }

    pub(crate) fn unpack(&self, root: &Path) {
        for (name, sparse) in &self.0 {
            let path = root.join(name);
            let mut folder = fs::DirBuilder::new();
            let folder = folder.recursive(true).mode(0o700);
            folder.create(path.parent().unwrap()).unwrap();
            let file = File::create(path).unwrap();
            file.set_len(sparse.len as u64).unwrap();
            for (at, page) in &sparse.pages {
                file.write_all_at(page, *at as u64).unwrap();
            }
        }
    }

    pub(crate) fn write(&self, path: &Path) {
        let number = |number: usize| u32::try_from(number).unwrap().to_le_bytes();
        let mut bytes = Vec::new();
        for (name, file) in &self.0 {
            bytes.extend(number(name.len()));
            bytes.extend(name.as_bytes());
            bytes.extend(number(file.len));
            bytes.extend(number(file.pages.len()));
            for (at, page) in &file.pages {
                bytes.extend(number(*at));
                bytes.extend(page);
            }
        }
        let mut packed = GzEncoder::new(File::create(path).unwrap(), Compression::best());
        packed.write_all(&bytes).unwrap();
        packed.finish().unwrap();
    }

    pub(crate) fn read(path: &Path) -> Self {
        let mut bytes = Vec::new();
        let mut packed = GzDecoder::new(File::open(path).unwrap());
        packed.read_to_end(&mut bytes).unwrap();
        let number = |reader: &mut Reader<'_>| reader.u32().unwrap() as usize;
        let reader = &mut Reader(&bytes);
        let mut archive = Self::default();
        while !reader.is_empty() {
            let name_len = number(reader);
            let name = String::from_utf8(reader.take(name_len).unwrap().to_vec()).unwrap();
            let len = number(reader);
            let pages = (0..number(reader)).map(|_| {
                let at = number(reader);
                (at, reader.take(PAGE.min(len - at)).unwrap().to_vec())
            });
            let pages = pages.collect();
            archive.0.insert(name, SparseFile { len, pages });
        }
        archive
    }
}

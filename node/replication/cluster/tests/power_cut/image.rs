//! What a disk holds after a power cut: all that was synced, and any part of the rest.

use crate::{
    history::{Effect, History, Inode, Name, ROOT, set_names},
    progress::Progress,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt, fs,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    path::{Path, PathBuf},
};

/// The content of each file by its relative path. A directory has none.
pub(crate) type Files = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// A disk writes this many bytes at once.
const SECTOR: usize = 512;

/// What becomes of the changes that were not synced.
#[derive(Clone, Copy, Debug)]
enum Loss {
    /// As after `kill -9`.
    Nothing,
    Everything,
    /// Files that exist have their data, but no name has changed.
    Names,
    /// New files are empty.
    Data,
    /// Files have their new length, with zeros in place of the new data.
    Zeros,
    /// One change is lost, although later ones are not.
    One,
    /// Each change is lost or not.
    Reordered,
    /// Each write may also end early, or lack some of its sectors.
    Torn,
}

/// The kinds with the most outcomes come up twice.
const LOSSES: [Loss; 11] = [
    Loss::Torn,
    Loss::Names,
    Loss::One,
    Loss::Everything,
    Loss::Reordered,
    Loss::Data,
    Loss::Torn,
    Loss::Zeros,
    Loss::One,
    Loss::Nothing,
    Loss::Reordered,
];

pub(crate) struct Image<'a> {
    history: &'a History,
    cut: usize,
    loss: Loss,
    random: Random,
}

impl<'a> Image<'a> {
    pub(crate) fn new(history: &'a History, seed: u64) -> Self {
        let mut random = Random(seed);
        // Most cuts find one or two changes pending. Two seeds in three prefer the rare ones that
        // find many files changed, or many changes.
        let weight = |&cut: &usize| match seed % 3 {
            0 => 1,
            1 => changed_files(history, cut).pow(6),
            _ => pending(history, cut).pow(2),
        };
        let weights = Vec::from_iter(history.cuts.iter().map(weight));
        Self {
            history,
            cut: history.cuts[random.weighted(&weights)],
            loss: LOSSES[usize::try_from(seed).unwrap() % LOSSES.len()],
            random,
        }
    }

    pub(crate) fn without_cut(history: &'a History) -> Self {
        Self {
            history,
            cut: usize::MAX,
            loss: Loss::Nothing,
            random: Random(0),
        }
    }

    /// What had been acknowledged before the cut.
    pub(crate) fn progress(&self) -> Progress {
        let mut all = self.history.acknowledged.iter();
        all.rfind(|(time, _)| *time < self.cut).unwrap().1
    }

    pub(crate) fn write_to(&self, root: &Path) {
        for (path, content) in self.files() {
            match content {
                Some(content) => fs::write(root.join(path), content).unwrap(),
                None => fs::create_dir_all(root.join(path)).unwrap(),
            }
        }
    }

    pub(crate) fn files(&self) -> Files {
        let mut random = self.random;
        let mut disk = Disk::default();
        let the_one = random.below(pending(self.history, self.cut).max(1));
        let mut numbers = 0..;
        for change in self.history.changes.iter().filter(|c| c.made < self.cut) {
            let effect = &change.effect;
            if !change.is_pending(self.cut) {
                disk.apply(effect);
                continue;
            }
            let is_the_one = numbers.next() == Some(the_one);
            match (self.loss, effect) {
                (Loss::Everything, _)
                | (Loss::Names, Effect::Names(_))
                | (Loss::Data, Effect::Write(..) | Effect::Resize(..)) => {}
                (Loss::Zeros, Effect::Write(file, at, bytes)) => {
                    disk.write(*file, at + bytes.len(), &[]);
                }
                (Loss::One, _) if is_the_one => {}
                (Loss::Torn, Effect::Write(file, at, bytes)) => {
                    disk.tear(*file, *at, bytes, &mut random);
                }
                (Loss::Reordered | Loss::Torn, _) if random.below(2) == 0 => {}
                _ => disk.apply(effect),
            }
        }
        let mut files = Files::new();
        disk.list(self.history, ROOT, Path::new(""), &mut files);
        files
    }
}

impl fmt::Display for Image<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let syncs = self.history.cuts.partition_point(|cut| *cut < self.cut);
        let pending = pending(self.history, self.cut);
        let (loss, progress) = (self.loss, self.progress());
        write!(f, "after {syncs} syncs, {pending} changes pending, ")?;
        write!(f, "{loss:?} lost, {progress}")
    }
}

fn pending(history: &History, cut: usize) -> usize {
    history.changes.iter().filter(|c| c.is_pending(cut)).count()
}

/// The number of files and directories with pending changes.
fn changed_files(history: &History, cut: usize) -> usize {
    let pending = history.changes.iter().filter(|c| c.is_pending(cut));
    BTreeSet::from_iter(pending.flat_map(|change| change.effect.inodes())).len()
}

#[derive(Default)]
struct Disk {
    names: BTreeMap<Name, Inode>,
    contents: HashMap<Inode, Vec<u8>>,
}

impl Disk {
    fn apply(&mut self, effect: &Effect) {
        match effect {
            Effect::Write(file, at, bytes) => self.write(*file, *at, bytes),
            Effect::Resize(file, length) => {
                self.write(*file, *length, &[]);
                self.contents.entry(*file).or_default().truncate(*length);
            }
            Effect::Names(names) => set_names(&mut self.names, names),
        }
    }

    fn write(&mut self, file: Inode, at: usize, bytes: &[u8]) {
        let content = self.contents.entry(file).or_default();
        let end = at + bytes.len();
        // Unlike `resize`, this is fast without optimisation.
        content.extend_from_slice(&vec![0; end.saturating_sub(content.len())]);
        content[at..end].copy_from_slice(bytes);
    }

    fn tear(&mut self, file: Inode, at: usize, bytes: &[u8], random: &mut Random) {
        let odds = match random.below(4) {
            0 => return self.write(file, at, bytes),
            1 => return self.write(file, at, &bytes[..random.below(bytes.len() + 1)]),
            2 => 2,
            _ => bytes.len() / SECTOR + 2,
        };
        let mut start = 0;
        while start < bytes.len() {
            let end = bytes.len().min(start + SECTOR - (at + start) % SECTOR);
            if random.below(odds) > 0 {
                self.write(file, at + start, &bytes[start..end]);
            }
            start = end;
        }
    }

    fn list(&self, history: &History, dir: Inode, path: &Path, files: &mut Files) {
        for ((_, name), inode) in self.names.iter().filter(|((of, _), _)| *of == dir) {
            let path = path.join(name);
            if history.directories.contains(inode) {
                self.list(history, *inode, &path, files);
                files.insert(path, None);
            } else {
                let content = self.contents.get(inode).cloned();
                files.insert(path, Some(content.unwrap_or_default()));
            }
        }
    }
}

/// Reads a real directory.
pub(crate) fn files_in(root: &Path) -> Files {
    let mut files = Files::new();
    for entry in fs::read_dir(root).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            let inner = files_in(&entry.path()).into_iter();
            files.extend(inner.map(|(path, content)| (name.join(path), content)));
            files.insert(name, None);
        } else {
            files.insert(name, Some(fs::read(entry.path()).unwrap()));
        }
    }
    files
}

/// Numbers that depend only on a seed.
#[derive(Clone, Copy)]
struct Random(u64);

impl Random {
    /// An index of `weights`.
    fn weighted(&mut self, weights: &[usize]) -> usize {
        let point = self.below(weights.iter().sum());
        let mut sum = 0;
        let reaches = |weight: &usize| {
            sum += weight;
            sum > point
        };
        weights.iter().position(reaches).unwrap()
    }

    fn below(&mut self, end: usize) -> usize {
        self.0 = BuildHasherDefault::<DefaultHasher>::default().hash_one(self.0);
        usize::try_from(self.0 % end as u64).unwrap()
    }
}

//! The changes to a disk, and when each became durable.
//!
//! Only what POSIX promises counts: a sync of a file covers its content but not its name, a sync of
//! a directory covers its names, and a rename is atomic.

use crate::{image, progress::Progress, trace::Call};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::{Path, PathBuf},
};

/// Identifies a file or a directory, whatever its name is.
pub(crate) type Inode = usize;

/// The directory that stands for the disk.
pub(crate) const ROOT: Inode = 0;

/// A directory, and a name in it.
pub(crate) type Name = (Inode, String);

pub(crate) enum Effect {
    Write(Inode, usize, Vec<u8>),
    Resize(Inode, usize),
    /// Sets or removes names, all at once.
    Names(Vec<(Name, Option<Inode>)>),
}

pub(crate) struct Change {
    pub(crate) effect: Effect,
    pub(crate) made: usize,
    /// When the first sync that covers it has ended.
    pub(crate) synced: Option<usize>,
}

#[derive(Default)]
pub(crate) struct History {
    pub(crate) changes: Vec<Change>,
    pub(crate) directories: BTreeSet<Inode>,
    /// The ends of all syncs, and that of the history. A cut just before one of them can leave
    /// whatever an earlier cut since the previous one can, and more has been acknowledged.
    pub(crate) cuts: Vec<usize>,
    pub(crate) acknowledged: Vec<(usize, Progress)>,
    root: PathBuf,
    last_inode: Inode,
    /// The names as the process sees them.
    names: BTreeMap<Name, Inode>,
    /// The file and the position of each descriptor.
    open: HashMap<usize, (Inode, usize)>,
    now: usize,
}

impl History {
    /// Begins with the present content of a directory, all of it durable.
    pub(crate) fn starting_from(root: &Path, progress: Progress) -> Self {
        let mut history = Self {
            root: root.to_owned(),
            directories: [ROOT].into(),
            acknowledged: vec![(0, progress)],
            ..Self::default()
        };
        for (path, content) in image::files_in(root) {
            let name = history.resolve(ROOT, &path).unwrap();
            let inode = history.create(name, content.is_none());
            if let Some(content) = content {
                history.push(Effect::Write(inode, 0, content));
            }
        }
        for change in &mut history.changes {
            change.synced = Some(0);
        }
        history
    }

    pub(crate) fn extend(&mut self, calls: Vec<Call>) {
        for call in calls {
            self.now = call.ended;
            self.follow(&call);
        }
        self.cuts.push(usize::MAX);
    }

    /// Returns `None` for a call that does not concern the disk.
    fn follow(&mut self, call: &Call) -> Option<()> {
        match call.name.as_str() {
            "openat" => self.open(call)?,
            "close" => drop(self.open.remove(&call.number(0))),
            "write" if call.number(0) == 2 => {
                let progress = Progress::parse(&call.text(1))?;
                self.acknowledged.push((call.began, progress));
            }
            "write" | "pwrite64" => self.write(call)?,
            "ftruncate" => self.push(Effect::Resize(self.inode(call)?, call.number(1))),
            "fsync" | "fdatasync" => self.sync(self.inode(call)?, call.began),
            "mkdir" => drop(self.create(self.name(call, 0)?, true)),
            "mkdirat" => drop(self.create(self.name(call, 1)?, true)),
            "rename" => self.rename(self.name(call, 0)?, self.name(call, 1)?),
            "renameat" | "renameat2" => self.rename(self.name(call, 1)?, self.name(call, 3)?),
            "unlink" | "rmdir" => self.set_names(vec![(self.name(call, 0)?, None)]),
            "unlinkat" => self.set_names(vec![(self.name(call, 1)?, None)]),
            other => panic!("{other} is traced, but has no meaning here"),
        }
        Some(())
    }

    fn open(&mut self, call: &Call) -> Option<()> {
        let inode = if Path::new(&call.text(1)) == self.root {
            ROOT
        } else {
            let name = self.name(call, 1)?;
            let known = self.names.get(&name).copied();
            known.unwrap_or_else(|| self.create(name, false))
        };
        if call.arguments[2].contains("O_TRUNC") {
            self.push(Effect::Resize(inode, 0));
        }
        self.open.insert(call.result, (inode, 0));
        Some(())
    }

    fn write(&mut self, call: &Call) -> Option<()> {
        let (inode, position) = self.open.get_mut(&call.number(0))?;
        let at = match call.name.as_str() {
            "write" => std::mem::replace(position, *position + call.result),
            _ => call.number(3),
        };
        let mut bytes = call.bytes(1);
        bytes.truncate(call.result);
        let effect = Effect::Write(*inode, at, bytes);
        self.push(effect);
        Some(())
    }

    fn sync(&mut self, inode: Inode, began: usize) {
        for change in self.changes.iter_mut().filter(|c| c.made < began) {
            if change.effect.inodes().contains(&inode) {
                change.synced.get_or_insert(self.now);
            }
        }
        self.cuts.push(self.now);
    }

    fn create(&mut self, name: Name, is_directory: bool) -> Inode {
        self.last_inode += 1;
        if is_directory {
            self.directories.insert(self.last_inode);
        }
        self.set_names(vec![(name, Some(self.last_inode))]);
        self.last_inode
    }

    fn rename(&mut self, from: Name, to: Name) {
        // Before Linux 5.19, Landlock would refuse it to a confined member.
        assert_eq!(from.0, to.0, "{} moves to another directory", from.1);
        let inode = self.names[&from];
        self.set_names(vec![(from, None), (to, Some(inode))]);
    }

    fn set_names(&mut self, names: Vec<(Name, Option<Inode>)>) {
        set_names(&mut self.names, &names);
        self.push(Effect::Names(names));
    }

    fn push(&mut self, effect: Effect) {
        self.changes.push(Change {
            effect,
            made: self.now,
            synced: None,
        });
    }

    /// The file of the descriptor in the first argument.
    fn inode(&self, call: &Call) -> Option<Inode> {
        self.open.get(&call.number(0)).map(|(inode, _)| *inode)
    }

    /// The path in an argument. A relative one starts at the descriptor in the argument before it.
    fn name(&self, call: &Call, argument: usize) -> Option<Name> {
        let path = PathBuf::from(call.text(argument));
        if path.is_absolute() {
            return self.resolve(ROOT, path.strip_prefix(&self.root).ok()?);
        }
        let descriptor = call.arguments[argument.checked_sub(1)?].parse().ok()?;
        self.resolve(self.open.get(&descriptor)?.0, &path)
    }

    fn resolve(&self, mut dir: Inode, path: &Path) -> Option<Name> {
        for part in path.parent()? {
            dir = self.names[&(dir, part.to_str()?.to_owned())];
        }
        Some((dir, path.file_name()?.to_str()?.to_owned()))
    }
}

pub(crate) fn set_names(all: &mut BTreeMap<Name, Inode>, names: &[(Name, Option<Inode>)]) {
    for (name, inode) in names {
        match inode {
            Some(inode) => all.insert(name.clone(), *inode),
            None => all.remove(name),
        };
    }
}

impl Effect {
    /// The file or the directories that it changes.
    pub(crate) fn inodes(&self) -> Vec<Inode> {
        match self {
            Self::Write(file, ..) | Self::Resize(file, _) => vec![*file],
            Self::Names(names) => names.iter().map(|((dir, _), _)| *dir).collect(),
        }
    }
}

impl Change {
    /// Whether a cut at this time may lose the change.
    pub(crate) fn is_pending(&self, cut: usize) -> bool {
        self.made < cut && self.synced.is_none_or(|synced| synced >= cut)
    }
}

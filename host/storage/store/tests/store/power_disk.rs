//! An in-memory FUSE file system that simulates power cuts by discarding unsynced data.
//!
//! By default it guarantees only what POSIX does: an fsync of a file persists its contents, and an fsync of a directory
//! persists its entries. With [`PowerDisk::like_linux`], the fsync of a new file also persists its directory entry, as
//! on ext4, XFS, Btrfs and F2FS. Renames and unlinks still need an fsync of the directory.
//!
//! A *torn* cut also keeps a random subset of the unsynced sectors, each as of any write since the last fsync. It keeps
//! all directory entries, as file systems with ordered metadata do.

// The paths are explicit, because other test crates include this file with `#[path]`.
#[path = "power_disk/file.rs"]
mod file;
#[path = "power_disk/mount.rs"]
mod mount;

use file::{File, PAGE};
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, Mode,
    MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use mount::Mount;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

const ROOT: u64 = 1;

/// How long the kernel may cache file attributes and directory entries of this FUSE file system. It is zero, because
/// cached data would survive a simulated power cut.
const TTL: Duration = Duration::ZERO;

#[derive(Clone, Default)]
struct Directory {
    live: BTreeMap<OsString, u64>,
    durable: BTreeMap<OsString, u64>,
}

#[derive(Clone)]
enum Node {
    File(File),
    Directory(Directory),
}

/// The renames that count towards a scheduled power cut.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renamed {
    File,
    Directory,
}

/// A power cut that [`PowerDisk::cut_at_rename`] has scheduled.
struct ScheduledCut {
    kind: Renamed,
    renames: u32,
    after: bool,
    torn: bool,
}

struct State {
    nodes: HashMap<u64, Node>,
    next: u64,
    power: bool,
    plan: Option<ScheduledCut>,
    syncs_fail: bool,
    /// The blocked fsync calls with their file handles. `Some` while [`PowerDisk::hold_syncs`] is in effect.
    held: Option<Vec<(FileHandle, ReplyEmpty)>>,
    /// Number of files opened so far, which is also the last file handle.
    opened: u64,
    /// File handles whose next fsync fails, because [`PowerDisk::fail_held_syncs`] has simulated a write-back error.
    pending_errors: BTreeSet<u64>,
    /// Inodes of unlinked files, which may still be open.
    removed: BTreeSet<u64>,
    /// Whether the fsync of a new file also persists its directory entry.
    keeps_new_names: bool,
    random: u64,
}

type Answer<T> = Result<T, Errno>;

impl State {
    fn node(&mut self, ino: INodeNo) -> Answer<&mut Node> {
        if !self.power {
            return Err(Errno::EIO);
        }
        self.nodes.get_mut(&ino.0).ok_or(Errno::ENOENT)
    }

    fn file(&mut self, ino: INodeNo) -> Answer<&mut File> {
        match self.node(ino)? {
            Node::File(file) => Ok(file),
            Node::Directory(_) => Err(Errno::EISDIR),
        }
    }

    fn directory(&mut self, ino: INodeNo) -> Answer<&mut Directory> {
        match self.node(ino)? {
            Node::Directory(directory) => Ok(directory),
            Node::File(_) => Err(Errno::ENOTDIR),
        }
    }

    fn attributes(&mut self, ino: INodeNo) -> Answer<FileAttr> {
        let (kind, size, pages) = match self.node(ino)? {
            Node::File(file) => (FileType::RegularFile, file.live.length, file.live.pages.len()),
            Node::Directory(_) => (FileType::Directory, 0, 0),
        };
        Ok(FileAttr {
            ino,
            size,
            blocks: (pages * PAGE / 512) as u64,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm: 0o755,
            nlink: u32::from(!self.removed.contains(&ino.0)),
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: PAGE as u32,
            flags: 0,
        })
    }

    fn find(&mut self, parent: INodeNo, name: &OsStr) -> Answer<INodeNo> {
        self.directory(parent)?.live.get(name).map(|&ino| INodeNo(ino)).ok_or(Errno::ENOENT)
    }

    fn make(&mut self, parent: INodeNo, name: &OsStr, node: Node) -> Answer<FileAttr> {
        let ino = self.next;
        let names = &mut self.directory(parent)?.live;
        if names.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        names.insert(name.to_owned(), ino);
        self.next += 1;
        self.nodes.insert(ino, node);
        self.attributes(INodeNo(ino))
    }

    fn remove(&mut self, parent: INodeNo, name: &OsStr) -> Answer<()> {
        let ino = self.find(parent, name)?;
        if matches!(self.node(ino)?, Node::Directory(directory) if !directory.live.is_empty()) {
            return Err(Errno::ENOTEMPTY);
        }
        self.directory(parent)?.live.remove(name);
        self.removed.insert(ino.0);
        Ok(())
    }

    fn rename(&mut self, parent: INodeNo, name: &OsStr, to: INodeNo, as_name: &OsStr) -> Answer<()> {
        let ino = self.find(parent, name)?;
        let planned = self.take_plan(ino);
        if let Some(ScheduledCut { after: false, torn, .. }) = planned {
            self.cut(torn);
        }
        self.directory(to)?;
        self.directory(parent)?.live.remove(name);
        self.directory(to)?.live.insert(as_name.to_owned(), ino.0);
        if let Some(ScheduledCut { after: true, torn, .. }) = planned {
            self.cut(torn);
        }
        Ok(())
    }

    /// Counts down to a power cut that is scheduled after a number of renames. Returns the cut when it is
    /// due. `ino` is the item just renamed.
    fn take_plan(&mut self, ino: INodeNo) -> Option<ScheduledCut> {
        let kind = if matches!(self.nodes[&ino.0], Node::File(_)) { Renamed::File } else { Renamed::Directory };
        if let Some(plan) = self.plan.as_mut().filter(|plan| plan.kind == kind) {
            plan.renames -= 1;
        }
        self.plan.take_if(|plan| plan.renames == 0)
    }

    fn cut(&mut self, torn: bool) {
        self.power = false;
        self.held.take().into_iter().flatten().for_each(|(_, reply)| reply.error(Errno::EIO));
        if torn {
            let Self { nodes, random, .. } = self;
            // Sort the inodes, so that the result depends only on the seed.
            let mut all: Vec<_> = nodes.iter_mut().collect();
            all.sort_unstable_by_key(|(ino, _)| **ino);
            for (_, node) in all {
                match node {
                    Node::File(file) => file.tear(&mut || Self::coin(random)),
                    Node::Directory(directory) => directory.durable = directory.live.clone(),
                }
            }
        }
    }

    fn list(&mut self, ino: INodeNo) -> Answer<Vec<(INodeNo, FileType, OsString)>> {
        let names = self.directory(ino)?.live.clone();
        Ok(names
            .into_iter()
            .map(|(name, ino)| {
                let directory = matches!(self.nodes[&ino], Node::Directory(_));
                (INodeNo(ino), if directory { FileType::Directory } else { FileType::RegularFile }, name)
            })
            .collect())
    }

    fn sync(&mut self, ino: INodeNo) -> Answer<()> {
        self.may_sync()?;
        self.file(ino)?.sync();
        if self.keeps_new_names {
            self.keep_new_name(ino.0);
        }
        Ok(())
    }

    /// Persists the directory entry of a file that has no durable entry yet.
    fn keep_new_name(&mut self, ino: u64) {
        let mut named = None;
        for (&parent, node) in &self.nodes {
            let Node::Directory(directory) = node else { continue };
            if directory.durable.values().any(|&kept| kept == ino) {
                return;
            }
            let name = directory.live.iter().find(|(_, live)| **live == ino).map(|(name, _)| name.clone());
            named = name.map(|name| (parent, name)).or(named);
        }
        if let Some((parent, name)) = named
            && let Ok(directory) = self.directory(INodeNo(parent))
        {
            directory.durable.insert(name, ino);
        }
    }

    fn open(&mut self) -> FileHandle {
        self.opened += 1;
        FileHandle(self.opened)
    }

    fn may_sync(&self) -> Answer<()> {
        if self.syncs_fail { Err(Errno::EIO) } else { Ok(()) }
    }

    fn coin(random: &mut u64) -> bool {
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        *random & (1 << 20) != 0
    }
}

/// A FUSE file system in memory that loses unsynced data at a simulated power cut. Clones share the same disk.
#[derive(Clone)]
pub(crate) struct PowerDisk(Arc<Mutex<State>>);

impl PowerDisk {
    /// Creates an empty disk. `seed` decides which unsynced pages survive a power cut with torn writes.
    pub(crate) fn new(seed: u64) -> Self {
        let nodes = HashMap::from([(ROOT, Node::Directory(Directory::default()))]);
        let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let (power, plan, syncs_fail, held, keeps_new_names) = (true, None, false, None, false);
        let (next, opened, pending_errors) = (ROOT + 1, 0, BTreeSet::new());
        Self(Arc::new(Mutex::new(State {
            nodes,
            next,
            power,
            plan,
            syncs_fail,
            held,
            opened,
            pending_errors,
            removed: BTreeSet::new(),
            keeps_new_names,
            random,
        })))
    }

    /// Makes the fsync of a new file persist its directory entry too, as Linux file systems do.
    pub(crate) fn like_linux(self) -> Self {
        self.state().keeps_new_names = true;
        self
    }

    /// Creates another disk with the same files, and the same unsynced data. `seed` is as for [`Self::new`].
    pub(crate) fn copy(&self, seed: u64) -> Self {
        let (copy, from) = (Self::new(seed), self.state());
        let mut to = copy.state();
        (to.nodes, to.removed) = (from.nodes.clone(), from.removed.clone());
        (to.next, to.keeps_new_names) = (from.next, from.keeps_new_names);
        drop(to);
        copy
    }

    /// Mounts the disk until the returned handle is dropped. If FUSE is not available, reports the test as skipped and
    /// returns `None`.
    pub(crate) fn mount(&self, at: &Path) -> Option<Mount> {
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("power-disk".into()), MountOption::RW];
        match fuser::spawn_mount(self.clone(), at, &config) {
            Ok(session) => Some(Mount::new(session, at)),
            Err(e) => {
                crate::skip::skipped(&format!("FUSE does not mount: {e}"));
                None
            }
        }
    }

    /// Cuts the power: all further operations fail, and unsynced data is lost. If `torn`, a random part of that data
    /// survives.
    pub(crate) fn cut(&self, torn: bool) {
        self.state().cut(torn);
    }

    /// Schedules a power cut for rename number `renames`, counted from now. The cut comes just before that
    /// rename, or just after it if `after` is set.
    pub(crate) fn cut_at_rename(&self, kind: Renamed, renames: u32, after: bool, torn: bool) {
        self.state().plan = Some(ScheduledCut { kind, renames, after, torn });
    }

    /// Cuts the power so that only the file named `lost` loses its unsynced data.
    pub(crate) fn cut_without(&self, lost: &OsStr) {
        let mut state = self.state();
        let is_lost = |node: &Node| matches!(node, Node::Directory(directory) if directory.live.contains_key(lost));
        let Some(Node::Directory(directory)) = state.nodes.values().find(|node| is_lost(node)) else {
            panic!("there is no {lost:?}");
        };
        let lost = directory.live[lost];
        for (_, node) in state.nodes.iter_mut().filter(|(ino, _)| **ino != lost) {
            match node {
                Node::File(file) => file.sync(),
                Node::Directory(directory) => directory.durable = directory.live.clone(),
            }
        }
        state.cut(false);
    }

    /// Blocks every fsync of a file, until the power is cut or [`Self::fail_held_syncs`] is called.
    pub(crate) fn hold_syncs(&self) {
        self.state().held = Some(Vec::new());
    }

    /// Whether an fsync call is blocked.
    pub(crate) fn has_held_syncs(&self) -> bool {
        self.state().held.as_ref().is_some_and(|held| !held.is_empty())
    }

    /// Fails all blocked fsync calls, and stops blocking new ones. As on Linux, every other open file gets the error
    /// once, at its next fsync.
    pub(crate) fn fail_held_syncs(&self) {
        let mut state = self.state();
        state.pending_errors = (1..=state.opened).collect();
        let held = state.held.take();
        for (handle, reply) in held.into_iter().flatten() {
            state.pending_errors.remove(&handle.0);
            reply.error(Errno::EIO);
        }
    }

    pub(crate) fn has_power(&self) -> bool {
        self.state().power
    }

    /// Restores the power, with only the durable data left. The caller must mount the disk again.
    pub(crate) fn restore(&self) {
        let mut state = self.state();
        let mut reachable = HashMap::new();
        let mut rest = vec![ROOT];
        while let Some(ino) = rest.pop() {
            let node = match state.nodes.get(&ino).cloned() {
                Some(Node::File(file)) => {
                    Node::File(File { live: file.durable.clone(), durable: file.durable, dirty: BTreeMap::new() })
                }
                Some(Node::Directory(directory)) => {
                    rest.extend(directory.durable.values());
                    Node::Directory(Directory { live: directory.durable.clone(), durable: directory.durable })
                }
                None => continue,
            };
            reachable.insert(ino, node);
        }
        state.nodes = reachable;
        state.removed.clear();
        state.plan = None;
        state.power = true;
    }

    /// Sets whether every fsync fails.
    pub(crate) fn fail_syncs(&self, fail: bool) {
        self.state().syncs_fail = fail;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn entry(&self, found: Answer<FileAttr>, reply: ReplyEntry) {
        match found {
            Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
            Err(e) => reply.error(e),
        }
    }

    fn done(&self, outcome: Answer<()>, reply: ReplyEmpty) {
        match outcome {
            Ok(()) => reply.ok(),
            Err(e) => reply.error(e),
        }
    }
}

impl Filesystem for PowerDisk {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut state = self.state();
        let found = state.find(parent, name).and_then(|ino| state.attributes(ino));
        self.entry(found, reply);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.state().attributes(ino) {
            Ok(attributes) => reply.attr(&TTL, &attributes),
            Err(e) => reply.error(e),
        }
    }

    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let mut state = self.state();
        if let Some(size) = changes.size
            && let Err(e) = state.file(ino).map(|file| file.resize(size))
        {
            return reply.error(e);
        }
        match state.attributes(ino) {
            Ok(attributes) => reply.attr(&TTL, &attributes),
            Err(e) => reply.error(e),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.state().make(parent, name, Node::Directory(Directory::default()));
        self.entry(made, reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut state = self.state();
        match state.make(parent, name, Node::File(File::default())) {
            Ok(attributes) => {
                reply.created(&TTL, &attributes, Generation(0), state.open(), FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(e) => reply.error(e),
        }
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let mut state = self.state();
        match state.file(ino) {
            Ok(_) => reply.opened(state.open(), FopenFlags::FOPEN_DIRECT_IO),
            Err(e) => reply.error(e),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.state().file(ino) {
            Ok(file) => reply.data(&file.read(offset, size)),
            Err(e) => reply.error(e),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.state().file(ino) {
            Ok(file) => {
                file.write(offset, data);
                reply.written(data.len() as u32);
            }
            Err(e) => reply.error(e),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut state = self.state();
        if let Some(held) = &mut state.held {
            return held.push((handle, reply));
        }
        let outcome = if state.pending_errors.remove(&handle.0) { Err(Errno::EIO) } else { state.sync(ino) };
        self.done(outcome, reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut state = self.state();
        let outcome = state.may_sync().and_then(|()| state.directory(ino));
        let outcome = outcome.map(|directory| directory.durable = directory.live.clone());
        self.done(outcome, reply);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let outcome = self.state().remove(parent, name);
        self.done(outcome, reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let outcome = self.state().remove(parent, name);
        self.done(outcome, reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        to: INodeNo,
        as_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let outcome =
            if flags.is_empty() { self.state().rename(parent, name, to, as_name) } else { Err(Errno::EINVAL) };
        self.done(outcome, reply);
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        match self.state().list(ino) {
            Ok(entries) => {
                for (next, (ino, kind, name)) in (1..).zip(entries).skip(offset as usize) {
                    if reply.add(ino, next, kind, name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(e) => reply.error(e),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        const BLOCKS: u64 = 1 << 28;
        reply.statfs(BLOCKS, BLOCKS, BLOCKS, BLOCKS, BLOCKS, PAGE as u32, 255, PAGE as u32);
    }
}

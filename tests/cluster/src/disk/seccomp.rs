//! Intercepts system calls that wait for a disk; see `seccomp_unotify(2)`. Needs Linux 5.8.
#![expect(unsafe_code, reason = "neither the standard library nor rustix has these calls")]

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::time::Duration;

const FSYNCS: [libc::c_long; 2] = [libc::SYS_fsync, libc::SYS_fdatasync];
/// The calls that list a directory or delete from it.
const DIRECTORY_CALLS: &[libc::c_long] = &[
    libc::SYS_getdents64,
    libc::SYS_unlinkat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
];

const READS: [libc::c_long; 2] = [libc::SYS_read, libc::SYS_pread64];

/// The arguments of a call that reads a file or a socket.
#[derive(Clone, Copy)]
pub(super) struct Read {
    pub(super) descriptor: u64,
    pub(super) bytes: u64,
    /// `None` if it reads from the descriptor's position.
    pub(super) offset: Option<u64>,
}

/// A system call that waits for [`Listener::allow`].
pub(super) struct Call {
    id: u64,
    pub(super) thread: u32,
    pub(super) is_fsync: bool,
    pub(super) read: Option<Read>,
}

pub(super) enum Event {
    Call(Call),
    /// All processes with the filter have ended.
    Exited,
}

pub(super) struct Listener(OwnedFd);

impl Listener {
    /// Intercepts the calls of the calling thread, and of all processes that it starts from now on.
    pub(super) fn for_this_thread(with_reads: bool) -> io::Result<Self> {
        let instruction =
            |code: u32, k, skip_if_true| libc::sock_filter { code: code as u16, jt: skip_if_true, jf: 0, k };
        let calls = [&FSYNCS[..], DIRECTORY_CALLS, if with_reads { &READS } else { &[] }].concat();
        let mut filter =
            vec![instruction(BPF_LD | BPF_W | BPF_ABS, std::mem::offset_of!(libc::seccomp_data, nr) as u32, 0)];
        // A match jumps to the last instruction.
        for (call, skip) in calls.iter().zip((1..=calls.len() as u8).rev()) {
            filter.push(instruction(BPF_JMP | BPF_JEQ | BPF_K, *call as u32, skip));
        }
        filter.push(instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW, 0));
        filter.push(instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_USER_NOTIF, 0));
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        let (operation, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
        // SAFETY: `program` and `filter` outlive the call, and nothing else owns the new descriptor.
        unsafe {
            // Without this flag, only root may install a filter.
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize);
            match libc::syscall(libc::SYS_seccomp, operation, flags, &raw const program) {
                -1 => Err(io::Error::last_os_error()),
                descriptor => Ok(Self(OwnedFd::from_raw_fd(descriptor as RawFd))),
            }
        }
    }

    /// Waits for an event. Returns `None` after the timeout, or if a signal has interrupted the wait or the call.
    pub(super) fn next(&self, timeout: Option<Duration>) -> Option<Event> {
        let mut poll = libc::pollfd { fd: self.0.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer is to one `pollfd`.
        unsafe { libc::poll(&raw mut poll, 1, timeout.map_or(-1, |timeout| timeout.as_millis() as i32)) };
        if poll.revents & libc::POLLIN == 0 {
            return (poll.revents & libc::POLLHUP != 0).then_some(Event::Exited);
        }
        // SAFETY: the struct has only integers, and is the one that this request fills.
        unsafe {
            let mut call: libc::seccomp_notif = std::mem::zeroed();
            let status = libc::ioctl(poll.fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call);
            let is_fsync = FSYNCS.contains(&call.data.nr.into());
            let (number, [descriptor, _, bytes, offset, ..]) = (call.data.nr.into(), call.data.args);
            let offset = (number == libc::SYS_pread64).then_some(offset);
            let read = READS.contains(&number).then_some(Read { descriptor, bytes, offset });
            (status == 0).then_some(Event::Call(Call { id: call.id, thread: call.pid, is_fsync, read }))
        }
    }

    /// Lets the kernel run a call. Does nothing if its caller was killed or interrupted.
    pub(super) fn allow(&self, Call { id, .. }: Call) {
        let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
        self.respond(libc::seccomp_notif_resp { id, val: 0, error: 0, flags });
    }

    /// Ends a call with `EIO`.
    pub(super) fn fail(&self, Call { id, .. }: Call) {
        self.respond(libc::seccomp_notif_resp { id, val: 0, error: -libc::EIO, flags: 0 });
    }

    fn respond(&self, mut response: libc::seccomp_notif_resp) {
        // SAFETY: the struct is the one that this request reads.
        unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
    }
}

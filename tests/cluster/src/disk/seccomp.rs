//! Intercepts `fsync` and `fdatasync` with user-space notifications; see `seccomp_unotify(2)`. Needs Linux 5.8.
#![expect(unsafe_code, reason = "neither the standard library nor rustix has these calls")]

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::time::Duration;

/// The id of an fsync that waits.
pub(super) struct Call(u64);

pub(super) enum Event {
    Fsync(Call),
    /// All processes with the filter have ended.
    Exited,
}

pub(super) struct FsyncListener(OwnedFd);

impl FsyncListener {
    /// Intercepts the fsyncs of the calling thread, and of all processes that it starts from now on.
    pub(super) fn for_this_thread() -> io::Result<Self> {
        let instruction =
            |code: u32, k, skip_if_true| libc::sock_filter { code: code as u16, jt: skip_if_true, jf: 0, k };
        let mut filter = [
            instruction(BPF_LD | BPF_W | BPF_ABS, std::mem::offset_of!(libc::seccomp_data, nr) as u32, 0),
            instruction(BPF_JMP | BPF_JEQ | BPF_K, libc::SYS_fsync as u32, 2),
            instruction(BPF_JMP | BPF_JEQ | BPF_K, libc::SYS_fdatasync as u32, 1),
            instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW, 0),
            instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_USER_NOTIF, 0),
        ];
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

    /// Waits for an event. Returns `None` after the timeout, or if a signal has interrupted this call or the fsync.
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
            (status == 0).then_some(Event::Fsync(Call(call.id)))
        }
    }

    /// Lets the kernel run an fsync. Does nothing if its caller was killed or interrupted.
    pub(super) fn allow(&self, Call(id): Call) {
        let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
        let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
        // SAFETY: the struct is the one that this request reads.
        unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
    }
}

//! Seccomp filters that refuse a system call, as the profile of a container does, or hand it to the test.

#![expect(unsafe_code, reason = "a seccomp filter has no safe wrapper")]

use std::io;

/// Makes `call` fail with `errno` for this thread, and for the threads and programs that it starts. With `argument`,
/// an index from 0 and a value, the call fails only if that argument has that value.
pub(crate) fn refuse(call: libc::c_long, errno: i32, argument: Option<(u32, u32)>) {
    let action = libc::SECCOMP_RET_ERRNO | errno.unsigned_abs();
    install(call, argument, action, 0).expect("any process may restrict itself");
}

/// Installs a filter that answers `call` with `action`, and returns what the system call `seccomp` returns.
pub(crate) fn install(
    call: libc::c_long,
    argument: Option<(u32, u32)>,
    action: u32,
    flags: libc::c_ulong,
) -> io::Result<i32> {
    let op = |code: u32, k: u32, jt: u8, jf: u8| libc::sock_filter { code: code as u16, jt, jf, k };
    let (is_such, (index, value)) = match argument {
        Some(argument) => (libc::BPF_JEQ, argument),
        None => (libc::BPF_JGE, (0, 0)),
    };
    let mut filter = [
        // The first word that a filter sees is the number of the system call.
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32, 0, 3),
        // The arguments begin at byte 16, and have 8 bytes each.
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 16 + 8 * index, 0, 0),
        op(libc::BPF_JMP | is_such | libc::BPF_K, value, 0, 1),
        op(libc::BPF_RET | libc::BPF_K, action, 0, 0),
        op(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    // SAFETY: program and filter live across the calls; the kernel copies and checks them.
    let result = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
        libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program)
    };
    match result {
        0.. => Ok(result as i32),
        _ => Err(io::Error::last_os_error()),
    }
}

//! Sends commands for which libvirt has no call, to a guest's agent or its QEMU. libvirt then logs the domain as tainted.

use std::{
    ffi::{CStr, CString, c_char, c_int, c_uint},
    ptr,
};

use serde_json::{Value, json};
use virt::{domain::Domain, error::Error, sys};

#[link(name = "virt-qemu")]
unsafe extern "C" {
    fn virDomainQemuAgentCommand(
        domain: sys::virDomainPtr,
        json: *const c_char,
        seconds: c_int,
        flags: c_uint,
    ) -> *mut c_char;

    fn virDomainQemuMonitorCommand(
        domain: sys::virDomainPtr,
        json: *const c_char,
        answer: *mut *mut c_char,
        flags: c_uint,
    ) -> c_int;
}

pub fn to_agent(domain: &Domain, command: &str, arguments: Value, seconds: i32) -> Result<Value, Error> {
    let asked = request(command, arguments)?;
    // SAFETY: the domain and the text outlive the call, which returns an answer or null.
    unsafe { take(virDomainQemuAgentCommand(domain.as_ptr(), asked.as_ptr(), seconds, 0)) }
}

/// If QEMU refuses the command, the answer has the member `error`.
pub fn to_qemu(domain: &Domain, command: &str, arguments: Value) -> Result<Value, Error> {
    let (asked, mut answer) = (request(command, arguments)?, ptr::null_mut());
    // SAFETY: the domain and the locals outlive the call, which leaves the answer null if it fails.
    unsafe {
        virDomainQemuMonitorCommand(domain.as_ptr(), asked.as_ptr(), &mut answer, 0);
        take(answer)
    }
}

fn request(command: &str, arguments: Value) -> Result<CString, Error> {
    Ok(CString::new(json!({ "execute": command, "arguments": arguments }).to_string())?)
}

/// Parses an answer of libvirt, and frees it.
///
/// # Safety
/// `answer` is null, or a text from `malloc` that ends with a NUL and is not used again.
unsafe fn take(answer: *mut c_char) -> Result<Value, Error> {
    let answer = ptr::NonNull::new(answer).ok_or_else(Error::last_error)?;
    // SAFETY: as the caller guarantees.
    unsafe {
        let value = serde_json::from_slice(CStr::from_ptr(answer.as_ptr()).to_bytes());
        nix::libc::free(answer.as_ptr().cast());
        Ok(value.unwrap_or_default())
    }
}

//! Access to a real guest. Console output is read from QEMU's log, and input goes to QEMU's socket (ADR 0050).

use std::{
    collections::BTreeMap,
    ffi::{CStr, CString, c_char, c_int, c_uint},
    io::{self, Read, Write},
    net::{IpAddr, Shutdown},
    os::{fd::FromRawFd, unix::net::UnixStream},
    path::Path,
    ptr,
    time::{Duration, Instant},
};

use model::VmId;
use serde_json::{Value, json};
use virt::{domain::Domain, error::Error, sys};

use super::{
    super::{
        HypervisorError, Result,
        access::{ConsoleOutput, GuestAccess, GuestFacts, GuestProcess},
        domain_xml::console_socket,
    },
    Libvirt,
    domain_job::set_agent_patience,
    grow,
};

/// Time for a guest to read one input. An emulated guest on a busy host needs a part of a second.
const INPUT_LIMIT: Duration = Duration::from_secs(3);

/// cloud-init makes this file at the end of each boot.
const BOOT_RESULT: &str = "/run/cloud-init/result.json";
/// Time for a guest's agent to open or close a file.
const FILE_SECONDS: c_int = 2;

#[link(name = "virt-qemu")]
unsafe extern "C" {
    fn virDomainQemuAgentCommand(
        domain: sys::virDomainPtr,
        json: *const c_char,
        seconds: c_int,
        flags: c_uint,
    ) -> *mut c_char;
}

impl GuestAccess for Libvirt {
    fn open_screen(&self, vm: VmId) -> Result<UnixStream> {
        let (handle, _) = self.running(vm)?;
        let socket = handle.domain.open_graphics_fd(0, sys::VIR_DOMAIN_OPEN_GRAPHICS_SKIPAUTH);
        let socket = socket.map_err(|e| HypervisorError::Transient(e.message().into()))?;
        // SAFETY: libvirt has made this descriptor for the caller, who must close it.
        Ok(unsafe { UnixStream::from_raw_fd(socket.cast_signed()) })
    }

    fn read_console(&self, vm: VmId, offset: Option<u64>, max_bytes: usize) -> Result<ConsoleOutput> {
        self.dirs.read_console(vm, offset, max_bytes)
    }

    fn write_console(&self, vm: VmId, data: &[u8]) -> Result<()> {
        type_into(&console_socket(&self.dirs.paths(vm).console), data).map_err(|e| {
            HypervisorError::Transient(match e.kind() {
                io::ErrorKind::WouldBlock => format!("{vm} does not read its serial console"),
                _ => format!("the serial console of {vm} cannot be reached: {e}"),
            })
        })
    }

    fn process(&self, vm: VmId) -> Result<GuestProcess> {
        grow::process(self, vm)
    }

    fn facts(&self, vm: VmId) -> Result<GuestFacts> {
        let (mut texts, boot_finished) = self.ask_agent(vm, |domain| Ok((guest_info(domain)?, has_booted(domain))))?;
        let of_cards = texts.iter().filter(|(name, _)| name.starts_with("if.") && name.ends_with(".addr"));
        let is_local = |ip: &IpAddr| ip.is_loopback() || matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let addresses = of_cards.filter_map(|(_, text)| text.parse().ok()).filter(|ip| !is_local(ip)).collect();
        let [hostname, system, kernel] =
            ["hostname", "os.pretty-name", "os.kernel-release"].map(|name| texts.remove(name).unwrap_or_default());
        Ok(GuestFacts { hostname, system, kernel, addresses, boot_finished })
    }

    fn set_password(&self, vm: VmId, user: &str, hash: &str) -> Result<()> {
        let set = self.ask_agent(vm, |domain| domain.set_user_password(user, hash, sys::VIR_DOMAIN_PASSWORD_ENCRYPTED));
        set.map_err(|error| match error {
            HypervisorError::Transient(why) if why.contains("failed to set user password") => {
                HypervisorError::Transient(format!("the guest has refused the password: does it have a user '{user}'?"))
            }
            other => other,
        })
    }
}

impl Libvirt {
    fn ask_agent<T>(&self, vm: VmId, ask: impl FnOnce(&Domain) -> std::result::Result<T, Error>) -> Result<T> {
        let (handle, _) = self.running(vm)?;
        let answer = set_agent_patience(&handle.domain).and_then(|()| ask(&handle.domain));
        answer.map_err(|e| HypervisorError::Transient(e.message().into()))
    }
}

fn has_booted(domain: &Domain) -> bool {
    let handle =
        execute(domain, "guest-file-open", json!({ "path": BOOT_RESULT })).and_then(|it| it["return"].as_i64());
    handle.inspect(|handle| drop(execute(domain, "guest-file-close", json!({ "handle": handle })))).is_some()
}

/// Sends the guest's agent a command for which libvirt has no call; `None` when it fails.
fn execute(domain: &Domain, command: &str, arguments: Value) -> Option<Value> {
    let asked = CString::new(json!({ "execute": command, "arguments": arguments }).to_string()).ok()?;
    // SAFETY: the domain and the text outlive the call. An answer ends with a NUL, and is the caller's to free.
    unsafe {
        let answer = ptr::NonNull::new(virDomainQemuAgentCommand(domain.as_ptr(), asked.as_ptr(), FILE_SECONDS, 0))?;
        let value = serde_json::from_slice(CStr::from_ptr(answer.as_ptr()).to_bytes());
        nix::libc::free(answer.as_ptr().cast());
        value.ok()
    }
}

/// Returns the texts of `virDomainGetGuestInfo` by their names. The `virt` crate does not have this call.
fn guest_info(domain: &Domain) -> std::result::Result<BTreeMap<String, String>, Error> {
    let wanted =
        sys::VIR_DOMAIN_GUEST_INFO_OS | sys::VIR_DOMAIN_GUEST_INFO_HOSTNAME | sys::VIR_DOMAIN_GUEST_INFO_INTERFACES;
    let (mut list, mut count) = (ptr::null_mut(), 0);
    // SAFETY: the domain and the locals outlive the call; libvirt allocates the list.
    if unsafe { sys::virDomainGetGuestInfo(domain.as_ptr(), wanted, &mut list, &mut count, 0) } < 0 {
        return Err(Error::last_error());
    }
    let mut texts = BTreeMap::new();
    for at in 0..usize::try_from(count).unwrap_or(0) {
        // SAFETY: libvirt has just filled `count` parameters in at `list`.
        let parameter = unsafe { &*list.add(at) };
        if parameter.type_ as u32 == sys::VIR_TYPED_PARAM_STRING {
            // SAFETY: the type says which member is set; name and text end with a NUL, and live until the list is freed.
            let (name, text) = unsafe { (CStr::from_ptr(parameter.field.as_ptr()), CStr::from_ptr(parameter.value.s)) };
            texts.insert(name.to_string_lossy().into_owned(), text.to_string_lossy().into_owned());
        }
    }
    // SAFETY: allocated by the call above, and not used after this.
    unsafe { sys::virTypedParamsFree(list, count) };
    Ok(texts)
}

/// Returns when QEMU closes the connection, which it does after the guest has read all input. Closing first would lose the rest.
fn type_into(socket: &Path, data: &[u8]) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_write_timeout(Some(INPUT_LIMIT))?;
    stream.set_read_timeout(Some(INPUT_LIMIT))?;
    stream.write_all(data)?;
    stream.shutdown(Shutdown::Write)?;
    let began = Instant::now();
    // Discard the output that comes meanwhile: it is in the log too.
    while stream.read(&mut [0; 4096])? > 0 {
        if began.elapsed() > INPUT_LIMIT {
            return Err(io::ErrorKind::WouldBlock.into());
        }
    }
    Ok(())
}

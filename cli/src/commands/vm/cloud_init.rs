//! User data, and `trefoil vm cloud-init`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use api::{error::ApiError, proto::SetVmCloudInitRequest};
use clap::Args;

use super::{Target, ssh_key};
use crate::context::{Context, change};

#[derive(Debug, Args)]
pub struct CloudInitArgs {
    #[command(flatten)]
    target: Target,
    /// Public SSH key, a file or the key itself; may be given several times. Earlier keys stay in the guest
    #[arg(long = "ssh-key", value_name = "KEY", required_unless_present = "user_data")]
    ssh_keys: Vec<String>,
    /// File with user data
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
}

pub(super) async fn run(args: CloudInitArgs, context: &Context) -> Result<(), ApiError> {
    let body = SetVmCloudInitRequest {
        tenant: context.tenant.clone(),
        vm: args.target.vm,
        ssh_keys: args.ssh_keys.iter().map(|key| ssh_key(key)).collect::<Result<_, _>>()?,
        user_data: args.user_data.as_deref().map(user_data).transpose()?,
    };
    let vm = change!(context, set_vm_cloud_init, body)?;
    context.print(&vm, || format!("{} gets this when it is next started; stop it first if it runs", vm.name))
}

/// Reads a file of user data, and unpacks one that gzip has compressed. Warns of data that would lock its owner out.
pub fn user_data(path: &Path) -> Result<String, ApiError> {
    let unfit = |why: String| ApiError::invalid(format!("cannot read {}: {why}", path.display()));
    let mut bytes = fs::read(path).map_err(|e| unfit(e.to_string()))?;
    if bytes.starts_with(&[0x1f, 0x8b]) {
        let gzip =
            Command::new("gzip").args(["-dc", "--"]).arg(path).output().map_err(|e| unfit(format!("gzip: {e}")))?;
        if !gzip.status.success() {
            return Err(unfit(String::from_utf8_lossy(&gzip.stderr).trim().into()));
        }
        bytes = gzip.stdout;
    }
    let text =
        String::from_utf8(bytes).map_err(|_| unfit("user data must be text, plain or compressed by gzip".into()))?;
    if drops_default_user(&text) {
        eprintln!("warning: 'users:' in {} lacks '- default', so no user can log in with --ssh-key", path.display());
    }
    Ok(text)
}

fn drops_default_user(text: &str) -> bool {
    let Some((_, users)) = text.split_once("\nusers:").filter(|_| text.contains("#cloud-config")) else { return false };
    let list = users.lines().take_while(|line| !line.starts_with(char::is_alphabetic));
    !list.flat_map(|line| line.split([' ', ',', '[', ']', '"', '\''])).any(|word| word == "default")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_users_without_the_default_one_is_noticed() {
        let drops = |text: &str| drops_default_user(&format!("#cloud-config\n{text}"));
        assert!(drops("users:\n- name: ann\nlocale: default\n"));
        assert!(!drops("users:\n  - name: ann\n  - default\n") && !drops("users: [default, ann]"));
        assert!(!drops("chpasswd:\n  users:\n  - name: ann\n"));
    }

    #[test]
    fn compressed_user_data_is_unpacked_and_half_of_it_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let packed = Command::new("sh").args(["-c", "echo '#cloud-config' | gzip"]).output().unwrap().stdout;
        fs::write(&file, &packed).unwrap();
        assert_eq!(user_data(file.path()).unwrap(), "#cloud-config\n");
        fs::write(&file, &packed[..20]).unwrap();
        assert!(user_data(file.path()).is_err());
    }
}

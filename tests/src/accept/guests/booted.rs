//! Guests that boot, on two hosts with libvirt, through the command line alone.

use std::{path::Path, process::Command, time::Duration};

use serde_json::Value;
use testkit::{
    cloud::{Cloud, finish, until},
    guest::BOOT,
};

use crate::{
    accept::Seen,
    browser::{Browser, ENTER},
};

/// Time for an emulated guest on a busy machine to answer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Gives the small image a GPT and no boot code. The firmware's shell runs `startup.nsh`, which starts the kernel.
pub(crate) const UEFI_ONLY: &str = r#"
    qemu-img convert -O raw "$small" raw; truncate -s +1M raw
    table=$(sfdisk -d raw | sed -n 's/type=e, bootable/type=U/p; s/type=83/type=L/p')
    dd if=/dev/zero of=raw count=1 conv=notrunc; echo "$table" | sfdisk -q --no-tell-kernel -W never -X gpt raw
    echo "fs0:vmlinuz.efi initrd=initrd.gz $(mtype -i raw@@1M ::syslinux.cfg | sed -n 's/ APPEND //p')" >startup.nsh
    mcopy -i raw@@1M startup.nsh ::; mren -i raw@@1M ::vmlinuz ::vmlinuz.efi
    qemu-img convert -O vhdx raw image"#;

/// Shell code that sets `$v` to the file of a UEFI variable.
pub(crate) const VARIABLE: &str =
    "insmod /lib/mods/efivarfs.ko; mount -t efivarfs none /mnt; v=/mnt/Test-7ef011ed-0000-4000-8000-000000000001";

pub fn from_a_vmdk() -> Seen {
    with_image(r#"qemu-img convert -O vmdk "$small" vmdk; zstd -1 <vmdk >image"#, |lab| {
        let first = lab.ask("vm create web --image it --flavor it --network it --password --wait-for guest");
        let guest = &lab.ask("vm show web")["guest"];
        assert!(guest["hostname"] == "web" && guest["addresses"][0] == first["nics"][0]["ip"], "{guest}");
        lab.types("echo $((6 * 7))=answer", "42=answer");
        lab.logs_in(&first["login"], "built-in shell");
        lab.ask("vm migrate web --wait");
        let second = lab.ask("vm set-password web");
        lab.logs_in(&second, "built-in shell");
        lab.types(&format!("cat <<E | wc -c\n{}E", format!("{}\n", "x".repeat(49)).repeat(60)), "3000");
        lab.logs_in(&first["login"], "Login incorrect");

        for line in [
            "backup create web --wait",
            "vm stop web --wait",
            "vm set web --name shop --disk 2G",
            "vm start shop --wait",
        ] {
            lab.ask(line);
        }
        lab.says("TREFOIL-READY host=shop", 0);
        lab.types("cat /sys/block/vda/size", "4194304");
        lab.ask("backup create shop --wait");
        format!("all of it; the guest says {} with kernel {}", guest["system"], guest["kernel"])
    })
}

/// Uses the graphical console in a browser.
pub fn on_its_screen() -> Seen {
    let Some(browser) = Browser::start() else { return Seen::Skipped("needs chromium-driver".into()) };
    with_image(r#"cp "$small" image"#, |lab| {
        lab.ask("vm create web --image it --flavor it --network it --wait-for guest");
        let link = lab.0.run(&["lab", "console", "--dir", &lab.0.dir().to_string_lossy()]).unwrap();
        browser.open(link.split_whitespace().find(|word| word.starts_with("http")).expect("a link"));
        browser.click("button", "Sign in");
        [("link", "VMs"), ("link", "web"), ("DisclosureTriangle", "More"), ("link", "Screen")]
            .iter()
            .for_each(|(role, name)| browser.click(role, name));
        lab.types("sed s/^/typed:/ /dev/tty1 & echo $((1 + 1))=reads", "2=reads");
        // The guest fills its screen with red, and after the migration with green.
        for (channel, word) in ["before", "after"].into_iter().enumerate() {
            if word == "after" {
                lab.ask("vm migrate web --wait");
            }
            lab.types(&format!(r"printf '\x1b[4{}m\x1b[2J' >/dev/tty1; echo $?=drawn", channel + 1), "0=drawn");
            let pixel = "document.querySelector('#terminal canvas').getContext('2d').getImageData(300, 300, 1, 1).data";
            browser.run(&format!(
                "const it = {pixel}; if (it[{channel}] < 100 || it[2] > 50) throw `the pixel is ${{it}}`"
            ));
            browser.press(&format!("{word}{ENTER}{ENTER}"));
            lab.says(&format!("typed:{word}"), 0);
        }
        assert!(lab.ask("audit list").to_string().contains("vm screen"));
        lab.ask("vm stop web --grace 0 --wait");
        browser.sees("is stopped, but must be running");
        "all of it".into()
    })
}

pub fn back_and_forth() -> Seen {
    with_image(r#"cp "$small" image"#, |lab| {
        let run = |lines: &[&str]| lines.iter().for_each(|line| drop(lab.ask(line)));
        let boots_with = |word: &str| {
            lab.ask("vm start web --wait");
            lab.says("TREFOIL-READY", 0);
            lab.types("echo $(cat /data/word; ls /sys/class/net)", word);
        };
        lab.ask("network create data --range 10.1.0.0/24");
        lab.ask("vm create web --image it --flavor it --network it --wait-for guest");
        lab.types("echo old >/data/word; echo $((6 * 7))=done", "42=done");
        lab.ask("snapshot create web old --wait");
        lab.types("echo new >/data/word; echo $((6 * 7))=done", "42=done");
        run(&["image create web template --wait", "vm stop web --wait", "snapshot create web new --wait"]);
        lab.ask("snapshot revert web old --wait");
        boots_with("old eth0 lo");
        run(&["vm stop web --wait", "vm add-nic web data,ip=10.1.0.9", "vm start web --wait"]);
        lab.says(",10.1.0.9", 0);
        run(&["vm migrate web --wait", "vm stop web --wait", "vm remove-nic web data"]);
        run(&["snapshot revert web new --discard-changes --wait", "snapshot delete old"]);
        boots_with("new eth0 lo");
        run(&["vm stop web --grace 0 --wait", "vm recover web --from-image template --discard-changes --wait"]);
        boots_with("new eth0 lo");
        "all of it".into()
    })
}

pub fn by_uefi() -> Seen {
    with_image(UEFI_ONLY, |lab| {
        lab.ask("vm create web --image it --flavor it --network it --wait-for guest");
        // The first four bytes say that the variable is not volatile.
        lab.types(&format!(r"{VARIABLE}; printf '\7\0\0\0%s' $((6 * 7))kept >$v; cat $v"), "42kept");
        lab.run("vm migrate web --wait; vm stop web --wait; vm migrate web --wait; vm start web --wait");
        lab.says("boots=2", 0);
        lab.types(&format!("{VARIABLE}; cat $v"), "42kept");
        lab.ask("backup create web --wait");
        let rehearsed = &lab.ask("backup rehearse web --wait")["rehearsed"];
        assert_eq!(rehearsed["verdict"], "ok");
        lab.run("vm stop web --wait; vm recover web --wait; vm start web --wait");
        lab.says("boots=3", 0);
        lab.types(&format!("{VARIABLE}; cat $v"), "42kept");
        format!("all of it; the backup came up in {} ms", rehearsed["took_millis"])
    })
}

/// A cloud that is removed at the end. Its console methods use the first machine's console.
pub(crate) struct Lab(pub Cloud);

/// Starts a cloud, and imports the file `image`, which `script` builds from `$small`.
pub(crate) fn with_image(script: &str, attempt: impl FnOnce(&Lab) -> String) -> Seen {
    judged_with_image(script, |lab| Seen::Reached(attempt(lab)))
}

/// Does the same as `with_image` for an attempt that has a target to reach.
pub(crate) fn judged_with_image(script: &str, attempt: impl FnOnce(&Lab) -> Seen) -> Seen {
    if !nix::unistd::geteuid().is_root()
        || !["/usr/sbin/libvirtd", "/usr/share/ovmf"].iter().all(|it| Path::new(it).exists())
    {
        return Seen::Skipped("needs root, and the packages of 'make deps'".into());
    }
    let lab = Lab(Cloud::new(&std::env::temp_dir().join(format!("tfg-{}", std::process::id()))).unwrap());
    lab.0.run(&["up", "--controllers", "1", "--hosts", "2", "--hypervisor", "libvirt"]).unwrap();
    let build = concat!(env!("CARGO_MANIFEST_DIR"), "/../image/build.sh");
    lab.sh(&format!("small=$PWD/small; \"$1\" \"$small\"; {script}"), build);
    lab.ask("tenant create acme");
    lab.ask("flavor create it --vcpus 1 --memory 256M --disk 1G");
    lab.ask("network create it --range 10.0.0.0/24");
    lab.sh("\"$0\" image import image --name it", "");
    attempt(&lab)
}

impl Lab {
    pub fn ask(&self, line: &str) -> Value {
        self.0.ask_for("acme", line.split(' ')).unwrap()
    }

    /// Runs a script in the cloud's folder; `$0` is `trefoil`.
    pub fn sh(&self, script: &str, argument: &str) {
        let mut sh = Command::new("sh");
        sh.args(["-ec", script]).arg(self.0.binary()).arg(argument).current_dir(self.0.dir());
        sh.env("TREFOIL_CONFIG", self.0.config()).env("TREFOIL_TENANT", "acme");
        finish(script, &sh.output().unwrap()).unwrap();
    }

    /// Runs commands separated by `; `. Each command waits until the previous migration has been cleaned up.
    pub fn run(&self, lines: &str) {
        for line in lines.split("; ") {
            until("no move is left", TIMEOUT, || Ok(self.ask("vm show vm-1")["migration"].as_null())).unwrap();
            self.ask(line);
        }
    }

    pub fn log(&self) -> String {
        self.console("vm-1").log()
    }

    pub fn says(&self, text: &str, before: usize) {
        self.console("vm-1").says(text, before);
    }

    pub fn types(&self, line: &str, answer: &str) {
        self.console("vm-1").types(line, answer);
    }

    pub fn console<'a>(&'a self, vm: &'a str) -> Console<'a> {
        Console { lab: self, vm }
    }

    fn logs_in(&self, login: &Value, answer: &str) {
        self.types("login root", "Password:");
        self.types(login["password"].as_str().expect("a password"), answer);
    }
}

/// The serial console of a machine.
pub(crate) struct Console<'a> {
    lab: &'a Lab,
    vm: &'a str,
}

impl Console<'_> {
    pub fn log(&self) -> String {
        self.lab.ask(&format!("vm console {} --log --bytes 1M", self.vm))["log"].as_str().expect("a text").into()
    }

    /// Waits until the console has printed `text` more than `before` times.
    pub fn says(&self, text: &str, before: usize) {
        let said = until(text, BOOT, || Ok(self.log().matches(text).nth(before).map(drop)));
        said.unwrap_or_else(|error| panic!("{error}: {}", self.log()));
    }

    pub fn types(&self, line: &str, answer: &str) {
        let before = self.log().matches(answer).count();
        self.lab.sh(&format!(r#"printf '%s\n' "$1" | "$0" vm console {}"#, self.vm), line);
        self.says(answer, before);
    }

    /// Waits until a shell command succeeds in the guest.
    pub fn finds(&self, condition: &str) {
        self.types(&format!("until {condition}; do sleep 1; done; echo $((6 * 7))=found"), "42=found");
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Err(error) = self.0.down() {
            eprintln!("{error}");
        }
    }
}

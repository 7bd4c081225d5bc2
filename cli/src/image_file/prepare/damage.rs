//! Tests exports that are not as their manifests and descriptors state.

use super::{super::Appliance, tests::Folder, *};

const CHANGE: &str = "printf harm | dd of=d bs=1 seek=1500000 conv=notrunc";
const VMDK: &str = "qemu-img convert -O vmdk -o subformat=streamOptimized ../disk d";

impl Folder {
    /// Runs the script beside `a.ovf` and the raw disk `d`, and packs the folder as `x`. Returns the warnings of its import.
    fn packed(&self, file: &str, disk: &str, script: &str) -> Result<String, String> {
        let xml = format!("<Envelope><File id='f' href='d' {file}/><Disk diskId='a' fileRef='f' {disk}/></Envelope>");
        let start = format!("rm -rf vm; mkdir vm; cd vm; cp ../disk d; echo \"{xml}\" >a.ovf");
        self.made_by(&format!("{start}; {script}; tar -cf ../x *")).map(|image| image.warnings.join("\n"))
    }

    fn checked(&self, name: &str, allow_mismatch: bool) -> Result<Vec<String>, String> {
        let path = self.0.path().join(name);
        let appliance = Appliance::open(Source { allow_mismatch, ..Source::at(&path) }, &|_| ());
        appliance.and_then(|it| it.check(&|_| ())).map_err(|error| error.message)
    }
}

#[test]
fn every_form_of_manifest_passes_a_sound_disk_and_refuses_a_changed_one() {
    let folder = Folder::new();
    for manifest in [
        "sha1sum --tag d a.ovf | sed 's/ (/(/; s/) =/)=/' >a.mf",
        "sha512sum --tag d >other.mf",
        "sha256sum --tag d | sed 's/SHA/SHA2-/' >a.mf",
        "sha256sum -b $PWD/d >a.mf",
        "touch a.mf; sha256sum --tag a.mf d >a.mf",
        r"sha256sum --tag d | sed 's/=.*/\U&\r/' | iconv -t UTF-16 >A.MF",
        "sha256sum --tag d >a.mf; truncate -s 512 a.mf",
    ] {
        assert_eq!(folder.packed("", "", manifest).as_deref(), Ok(""), "{manifest}");
        let said = folder.packed("", "", &format!("{manifest}; {CHANGE}")).expect_err(manifest);
        assert!(said.contains("d\", whose digest is not"), "{manifest}: {said}");
    }
}

#[test]
fn a_sound_disk_with_wrong_statements_is_imported_with_a_warning() {
    let folder = Folder::new();
    for (file, disk, script, wanted) in [
        // govc and Packer write the capacity as the file's size. Others write the file's size as the capacity.
        ("size='10485760'", "", VMDK, "its descriptor says 10485760"),
        ("", "capacity='2097152'", VMDK, "its descriptor says 2097152"),
        ("", "", "sha1sum --tag a.ovf >a.mf", "no digest of \"d\""),
        ("", "", "md5sum --tag d >a.mf", "in line 1 of \"a.mf\""),
        ("", "", "touch a.nvram; sha1sum --tag d a.nvram >a.mf; rm a.nvram", "lacks the file \"a.nvram\""),
    ] {
        let said = folder.packed(file, disk, script).expect(wanted);
        assert!(said.contains(wanted), "{said}");
    }
}

#[test]
fn a_mismatch_is_refused_with_the_files_name_unless_it_is_allowed() {
    let folder = Folder::new();
    let chunks = "split -a 9 -d -b 4M d d.; rm d; sha1sum --tag d.* >a.mf";
    for (file, disk, script, wanted) in [
        ("size='10485760'", "", "truncate -s 5M d", "\"d\" with 5242880 bytes"),
        ("", "capacity='10485760'", "truncate -s 5M d", "\"d\" with 5242880 bytes"),
        ("", "", &format!("{chunks}; rm d.*2"), "lacks the file \"d.000000002\""),
        ("", "", &format!("{chunks}; cp d.*0 d.*1"), "\"d.000000001\", whose digest"),
        ("", "", "cp a.ovf b.ovf; touch 0", "both \"a.ovf\" and \"b.ovf\""),
        ("", "", "sha1sum --tag d a.ovf >a.mf; echo >>a.ovf", "\"a.ovf\", whose digest"),
    ] {
        let said = folder.packed(file, disk, script).expect_err(script);
        assert!(said.contains(wanted), "{script}: {said}");
    }
    for name in ["x", "vm/a.ovf"] {
        assert!(folder.checked(name, false).unwrap_err().contains("--allow-mismatch"));
        assert!(folder.checked(name, true).unwrap()[0].contains("\"a.ovf\", whose digest"));
    }
    folder.sh("truncate -s 5M x");
    assert!(folder.checked("x", true).unwrap_err().contains("the last file found in it is \"d\""));
}

#[test]
fn a_backup_with_a_changed_or_cut_data_disk_is_refused() {
    let folder = Folder::new();
    let pack = "import zipfile; z = zipfile.ZipFile('b', 'a'); z.write('d', 'db.qcow2'); z.close()";
    folder.sh(&format!(
        "qemu-img convert -O qcow2 disk d; qemu-img create -f qcow2 b 1M; truncate -s %64K b; python3 -c \"{pack}\""
    ));
    assert_eq!(folder.checked("b", false), Ok(Vec::new()));
    folder.sh("printf harm | dd of=b bs=1 seek=2000000 conv=notrunc");
    assert!(folder.checked("b", false).unwrap_err().contains("\"db.qcow2\", which is damaged"));
    for said in [folder.made_by("head -c 2M b >x").unwrap_err(), folder.checked("x", false).unwrap_err()] {
        assert!(said.contains("cut off behind its root disk"), "{said}");
    }
}

//! Reads what libvirt says of its host: its UUID, machine types, CPU models and security drivers.

use quick_xml::{Reader, events::Event};

use super::confinement::User;

/// Guests are i440FX or q35 machines (`domain_xml`), so other machine types are of no use.
const MACHINE_FAMILIES: [&str; 2] = ["pc-i440fx-", "pc-q35-"];

/// The parts of `virsh capabilities` that the agent uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    pub uuid: String,
    /// The versioned machine types, sorted as text.
    pub machine_types: Vec<String>,
    /// The user that guests run as unless their XML says otherwise; `None` if this libvirt does not change users.
    pub shared_user: Option<User>,
    pub apparmor: bool,
}

impl Capabilities {
    /// Parses libvirt's answer. What is not understood is left empty.
    pub fn read(xml: &str) -> Self {
        let (mut found, mut driver) = (Self::default(), String::new());
        for Text { path, text } in texts(xml) {
            match &names(&path)[..] {
                [_, "host", "uuid"] => found.uuid = text,
                [_, "host", "secmodel", "model"] => {
                    found.apparmor |= text == "apparmor";
                    driver = text;
                }
                [_, "host", "secmodel", "baselabel"] if driver == "dac" => found.shared_user = user(&text),
                [_, "guest", "arch", .., "machine"]
                    if has(&path[2], "name", "x86_64") && MACHINE_FAMILIES.iter().any(|it| text.starts_with(it)) =>
                {
                    found.machine_types.push(text);
                }
                _ => {}
            }
        }
        found.machine_types.sort_unstable();
        found.machine_types.dedup();
        found
    }
}

/// Returns the named CPU models of `virsh domcapabilities` whose features the host has, sorted as text.
pub fn usable_cpu_models(xml: &str) -> Vec<String> {
    let is_usable = |it: &Text| {
        matches!(names(&it.path)[..], [_, "cpu", "mode", "model"])
            && has(&it.path[2], "name", "custom")
            && has(&it.path[3], "usable", "yes")
    };
    let mut models: Vec<_> = texts(xml).into_iter().filter(is_usable).map(|it| it.text).collect();
    models.sort_unstable();
    models
}

/// Returns whether `virsh domcapabilities` offers a TPM that libvirt does not run itself, as libvirt does since 9.0.
pub fn takes_external_tpm(xml: &str) -> bool {
    let is_backend = |it: &Text| matches!(names(&it.path)[..], [_, "devices", "tpm", "enum", "value"]);
    texts(xml).iter().any(|it| is_backend(it) && it.text == "external")
}

/// Returns the CPU that a guest of `host-model` would get: the name of a model, and the XML of the differences from it.
pub fn host_model(xml: &str) -> Option<(&str, &str)> {
    let (inside, _) = xml.split_once("<mode name='host-model' supported='yes'>")?.1.split_once("</mode>")?;
    let (model, differences) = inside.split_once("</model>")?;
    Some((model.rsplit_once('>')?.1, differences))
}

/// Reads the flags of a [`host_model`]. `cpu` has its differences, and `expanded` the flags of its model.
pub fn cpu_flags(cpu: &str, expanded: &str) -> model::cpu::CpuFlags {
    let has =
        |xml: &str, policy: &str, name: &str| xml.contains(&format!("<feature policy='{policy}' name='{name}'/>"));
    model::cpu::CpuFlags::of(|it| (has(cpu, "require", it) || has(expanded, "require", it)) && !has(cpu, "disable", it))
}

type Element<'a> = quick_xml::events::BytesStart<'a>;

/// A text, and the elements around it from the outermost on.
struct Text<'a> {
    path: Vec<Element<'a>>,
    text: String,
}

fn texts(xml: &str) -> Vec<Text<'_>> {
    let (mut reader, mut path, mut found) = (Reader::from_str(xml), Vec::new(), Vec::new());
    loop {
        match reader.read_event() {
            Ok(Event::Start(element)) => path.push(element),
            Ok(Event::End(_)) => drop(path.pop()),
            Ok(Event::Text(text)) if !text.trim().is_empty() => {
                found.push(Text { path: path.clone(), text: text.trim().to_owned() });
            }
            Ok(Event::Eof) | Err(_) => return found,
            Ok(_) => {}
        }
    }
}

fn names<'a>(path: &'a [Element]) -> Vec<&'a str> {
    path.iter().map(|element| element.name().into_inner()).collect()
}

fn has(element: &Element, attribute: &str, value: &str) -> bool {
    element.try_get_attribute(attribute).ok().flatten().is_some_and(|found| found.value == value)
}

/// Parses a label such as `+64055:+64055`.
fn user(label: &str) -> Option<User> {
    let (uid, gid) = label.split_once(':')?;
    Some(User { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_read_and_other_architectures_are_not() {
        let xml = "<capabilities><host><uuid>1a</uuid><cpu><model>dac</model></cpu>
            <secmodel><model>apparmor</model><doi>0</doi></secmodel>
            <secmodel><model>dac</model><baselabel type='kvm'>+64055:+7</baselabel></secmodel></host>
            <guest><arch name='i686'><machine>pc-i440fx-1.0</machine></arch></guest>
            <guest><arch name='x86_64'><machine maxCpus='255'>pc-i440fx-7.2</machine><machine>pc-q35-7.2</machine>
            <machine canonical='pc-i440fx-7.2'>pc</machine><domain type='kvm'><machine>pc-i440fx-7.2</machine></domain>
            </arch></guest></capabilities>";
        let (machine_types, shared_user) =
            (vec!["pc-i440fx-7.2".into(), "pc-q35-7.2".into()], Some(User { uid: 64055, gid: 7 }));
        assert_eq!(
            Capabilities::read(xml),
            Capabilities { uuid: "1a".into(), machine_types, shared_user, apparmor: true }
        );
        assert_eq!(Capabilities::read("<capabilities><host"), Capabilities::default());
    }

    #[test]
    fn a_tpm_needs_a_libvirt_that_leaves_it_to_the_agent() {
        let with = |backend: &str| {
            let tpm = format!("<tpm><enum name='backendModel'><value>{backend}</value></enum></tpm>");
            takes_external_tpm(&format!("<domainCapabilities><devices>{tpm}</devices></domainCapabilities>"))
        };
        assert_eq!([with("emulator"), with("external")], [false, true]);
    }

    #[test]
    fn only_usable_named_models_are_offered() {
        let xml = "<domainCapabilities><cpu><mode name='host-model'><model usable='yes'>EPYC</model></mode>
            <mode name='custom'><model usable='yes' vendor='Intel'>Westmere</model><model usable='no'>Haswell</model>
            <blockers model='Haswell'><feature name='pcid'/></blockers><model usable='unknown'>n270</model>
            <model usable='yes'>Nehalem</model></mode></cpu></domainCapabilities>";
        assert_eq!(usable_cpu_models(xml), ["Nehalem", "Westmere"]);
    }
}

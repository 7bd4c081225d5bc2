//! The scenario commands that create images and VMs, and that describe hosts.

use model::*;

use super::{GIB, Line, Story};

impl Story {
    /// `alpha offers Nehalem Westmere pc-i440fx-7.2 tpm secure-boot`.
    pub(super) fn offer(&mut self, name: &str, line: &Line) -> Result<String, String> {
        let node = self.host(name)?.id;
        let (machine_types, cpu_models) = line.words[2..]
            .iter()
            .filter(|it| !["tpm", "secure-boot"].contains(it))
            .map(|word| (*word).to_owned())
            .partition(|it| it.starts_with("pc-"));
        let offer = Offer {
            cpu_models,
            machine_types,
            uuid: name.into(),
            tpm: line.has("tpm"),
            secure_boot: line.has("secure-boot"),
            ..Default::default()
        };
        let survey = Survey { hypervisor: Some(HypervisorKind::Qemu), offer, ..Survey::default() };
        Ok(self.said(Actor::Node(node), None, Command::Host(HostCommand::Describe { node, survey })))
    }

    /// `image acme/debian 2 GiB on alpha beta`.
    pub(super) fn import(&self, line: &Line) -> Result<Command, String> {
        let (tenant, name) = self.owned(line.word(1)?)?;
        let size_bytes = line.word(2)?.parse::<u64>().map_err(|_| "the size is no number")? * GIB;
        let holders = line.words.iter().skip(5).map(|node| self.host(node).map(|node| node.id));
        Ok(Command::Image(ImageCommand::Import {
            tenant,
            name: name.into(),
            format: ImageFormat::Qcow2,
            size_bytes,
            virtual_bytes: size_bytes,
            digest: Digest::of(name.as_bytes()),
            replicas: holders.collect::<Result<_, _>>()?,
            needs: Default::default(),
            parts: Default::default(),
        }))
    }

    /// `create acme/web normal debian lan`: flavor (or `-`), image (or `blank`), network.
    pub(super) fn create(&self, line: &Line) -> Result<Command, String> {
        let (tenant, name) = self.owned(line.word(1)?)?;
        let image = self.state.named::<Image>(tenant, line.word(3)?).map(|image| image.id);
        let image = image.or(line.has("blank").then_some(ImageId::NONE)).ok_or("no such image")?;
        let network = self.state.named::<Network>(tenant, line.word(4)?).ok_or("no such network")?.id;
        let (flavor, ssh_keys, user_data) = (line.word(2)?.trim_matches('-').into(), vec![], String::new());
        let usual = if line.has("disposable") { Recovery::Available } else { Recovery::default() };
        let recovery = line.values.get("recovery").map_or(Ok(usual), |text| text.parse())?;
        Ok(Command::Vm(VmCommand::Create {
            groups: vec![],
            tenant,
            name: name.into(),
            image,
            flavor,
            nics: vec![network.into()],
            ssh_keys,
            user_data,
            recovery,
            disposable: line.has("disposable"),
            priority: line.number("priority", 0)? as u8,
            password_hash: String::new(),
            anti_affinity_group: String::new(),
            count: line.values.contains_key("count").then_some(line.number("count", 0)? as u32),
            extras: Box::new(MachineSpec { storage: self.vm_storage(line)?, ..self.extras(line)? }),
        }))
    }
}

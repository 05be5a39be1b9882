//! The advice that `ferry init` prints. The commands that it suggests repeat the user's connection
//! flags.

use super::{
    Init,
    presets::{OWN_STORE, PRESETS, Preset},
};
use crate::cli::{
    files::{add_flag, add_headers},
    service,
};

/// A shell command that prints the descriptor set of a generated Python module, including its
/// imports. The module's name follows as an argument.
const FROM_PYTHON: &str = "python3 -c 'import sys; __import__(sys.argv[1]); \
from google.protobuf.descriptor_pb2 import FileDescriptorProto as File, FileDescriptorSet as Set; \
walk = lambda file: {file.serialized_pb}.union(*map(walk, file.dependencies)); \
files = sorted(walk(sys.modules[sys.argv[1]].DESCRIPTOR)); \
sys.stdout.buffer.write(Set(file=map(File.FromString, files)).SerializeToString())'";

impl Init {
    /// Returns a `ferry init` command line with the flags that reach the same server.
    fn command(&self) -> String {
        let mut line = "ferry init".to_owned();
        for (flag, value) in [
            ("--upstream", &self.upstream),
            ("--server-name", &self.server_name),
            ("--proxy", &self.proxy_with("USER:PASSWORD")),
        ] {
            if let Some(value) = value {
                add_flag(&mut line, flag, value);
            }
        }
        for (flag, file) in [
            ("--ca", &self.ca),
            ("--cert", &self.cert),
            ("--key", &self.key),
        ] {
            if let Some(file) = file {
                add_flag(&mut line, flag, file.display());
            }
        }
        line
    }

    /// Returns advice on how to run `ferry init` for a server that has no reflection.
    pub(super) fn without_reflection(&self) -> String {
        let command = self.command() + " --write";
        let presets = Vec::from_iter(
            PRESETS
                .iter()
                .filter(|preset| !preset.is_recipe() && preset.name != OWN_STORE)
                .map(|preset| preset.name),
        );
        let last = presets.len() - 1;
        [
            "Without server reflection, run one of these:".to_owned(),
            "With the service's .proto files:".into(),
            format!("  {command} --descriptors FOLDER"),
            "For MLServer, Triton or KServe:".into(),
            format!("  {command} --preset kserve"),
            format!("For etcd, or likewise for {} or {}:", presets[..last].iter().filter(|name| !["etcd", "kserve"].contains(name)).copied().collect::<Vec<_>>().join(", "), presets[last]),
            format!("  {command} --preset etcd"),
            "With only a Python client, by the module of its service (here Feast's):".into(),
            format!("  {FROM_PYTHON} feast.protos.feast.serving.GrpcServer_pb2 > service.binpb && {command} --descriptors service.binpb"),
        ].join("\n")
    }

    /// Returns the report's lines about `preset`. `inferred` is the number of inferred rules that
    /// follow the preset's own.
    pub(super) fn about_preset(&self, preset: &Preset, inferred: usize) -> Vec<String> {
        let mode = match (preset.is_recipe(), self.enforce) {
            (true, _) => "in observe mode: it has not been run against its server",
            (false, false) => "in observe mode",
            (false, true) => "switched on",
        };
        let mut lines = vec![format!("This is the preset {}, {mode}.", preset.name)];
        lines.extend(preset.tested_with.map(|server| {
            format!("It is tested with {server}, and needs no `ferry verify` there.")
        }));
        if let Some(shares) = preset.shares {
            let verb = if self.enforce { "share" } else { "would share" };
            lines.push(format!("The callers of a batch {verb} {shares}."));
        }
        if inferred > 0 {
            lines.push(format!(
                "{inferred} more methods may batch, and follow it in observe mode. Run `ferry verify` on them."
            ));
        }
        lines
    }

    /// Returns the command line that writes `preset` in enforce mode. Returns `None` if the preset
    /// is untested, or if `--enforce` was already given.
    pub(super) fn enforcing(&self, preset: &Preset) -> Option<String> {
        if self.enforce || preset.tested_with.is_none() {
            return None;
        }
        let mut line = format!("{} --preset {} --enforce", self.command(), preset.name);
        if preset.name == OWN_STORE {
            add_headers(&mut line, service::headers(&self.header).keys());
        }
        if self.write {
            // Name a new file, since the user may edit the one that was just written.
            add_flag(
                &mut line,
                "--write --policy",
                self.files()
                    .policy()
                    .with_extension("enforced.yaml")
                    .display(),
            );
        } else {
            add_flag(&mut line, ">", self.files().policy().display());
        }
        Some(line)
    }
}

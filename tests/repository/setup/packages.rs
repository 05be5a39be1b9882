//! Tests which packages the setup scripts report and install, on a mock machine that has no real
//! package manager.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::PathBuf,
    process::{Command, Output},
};

use tempfile::TempDir;

use crate::support::root;

const POLICY: &str = "usr/sbin/policy-rc.d";
const WANTS: &str = "etc/systemd/system/multi-user.target.wants";

/// A mock `apt-get` that enables and starts each server, as Debian's packages do.
const APT_GET: &str = r#"
    for package; do
        case $package in etcd-server | prometheus | nginx | haproxy | postgresql)
            server=${package%-server}
            : >installed/$server
            : >etc/rc2.d/S01$server
            : >etc/systemd/system/multi-user.target.wants/$server.service
            usr/sbin/policy-rc.d $server start
            [ $? = 101 ] || : >started/$server
        esac
    done
    case $* in *install*) [ ! -e broken ]; esac"#;

struct Machine(TempDir);

impl Machine {
    /// A machine with a shell and few other programs.
    fn bare() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        for folder in [
            "bin",
            "usr/sbin",
            "etc/rc2.d",
            WANTS,
            "installed",
            "started",
        ] {
            fs::create_dir_all(machine.path(folder)).unwrap();
        }
        let folders = env::var_os("PATH").unwrap();
        for name in ["bash", "chmod", "dirname", "echo", "mv", "rm"] {
            let mut paths = env::split_paths(&folders).map(|folder| folder.join(name));
            let program = paths.find(|path| path.exists()).unwrap();
            symlink(program, machine.path("bin").join(name)).unwrap();
        }
        machine.mock("bin/id", "echo 1000");
        machine
    }

    fn debian() -> Self {
        let machine = Self::bare();
        machine.mock("bin/cargo", "exit 1");
        machine.mock("bin/sudo", r#"exec "$@""#);
        machine.mock("bin/apt-get", APT_GET);
        machine.mock("usr/sbin/update-rc.d", "rm etc/rc2.d/S01$1");
        machine.mock("bin/systemctl", &format!("rm {WANTS}/$3.service"));
        machine
    }

    fn path(&self, below: &str) -> PathBuf {
        self.0.path().join(below)
    }

    /// Creates a mock program at `path` that runs `script`. A shell writes the file: if this
    /// process did, another test's child could inherit the open file, and running the program would
    /// fail with ETXTBSY.
    fn mock(&self, path: &str, script: &str) {
        let write = r#"printf '#!/bin/sh\n%s\n' "$0" >"$1" && chmod +x "$1""#;
        let mut shell = Command::new("sh");
        shell.args(["-c", write, script]).arg(self.path(path));
        assert!(shell.status().unwrap().success());
    }

    fn run(&self, script: &str, arguments: &[&str]) -> Output {
        Command::new(root().join("scripts").join(script))
            .args(arguments)
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", self.path("bin"))
            .env("FERRY_SETUP_ROOT", self.0.path())
            .env("ROCKSDB_LIB_DIR", "given")
            .output()
            .unwrap()
    }

    fn list(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.collect()
    }
}

#[test]
fn no_server_is_left_running_or_enabled() {
    for policy in [None, Some("exit 0"), Some("exit 101")] {
        for apt_fails in [false, true] {
            let machine = Machine::debian();
            if let Some(policy) = policy {
                machine.mock(POLICY, policy);
            }
            if apt_fails {
                fs::write(machine.path("broken"), "").unwrap();
            }
            let before = fs::read(machine.path(POLICY)).ok();
            let setup = machine.run("setup", &["clients", "proxies", "working"]);
            assert_eq!(setup.status.success(), !apt_fails, "{setup:?}");
            assert_eq!(machine.list("installed").len(), 5, "{setup:?}");
            for folder in ["started", "etc/rc2.d", WANTS] {
                assert_eq!(machine.list(folder), [""; 0], "{folder}, {policy:?}");
            }
            assert_eq!(fs::read(machine.path(POLICY)).ok(), before);
        }
    }
}

#[test]
fn an_existing_server_stays_as_it_is() {
    let machine = Machine::debian();
    machine.mock("bin/etcd", "");
    fs::write(machine.path(WANTS).join("etcd.service"), "").unwrap();
    fs::write(machine.path("etc/rc2.d/S01nginx"), "").unwrap();
    let setup = machine.run("setup", &["clients"]);
    assert!(setup.status.success(), "{setup:?}");
    assert_eq!(machine.list("installed"), ["prometheus"]);
    assert_eq!(machine.list(WANTS), ["etcd.service"]);
    assert_eq!(machine.list("etc/rc2.d"), ["S01nginx"]);
}

#[test]
fn all_missing_tools_are_named_at_once() {
    let machine = Machine::bare();
    let stops_with = |reason: &str| {
        let setup = machine.run("setup", &["build", "clients"]);
        assert!(!setup.status.success());
        let log = String::from_utf8(setup.stderr).unwrap();
        let last = log.lines().last().unwrap();
        for part in [reason, "chromedriver", "etcdctl", "cc, c++, libclang"] {
            assert!(last.contains(part), "{part}: {log}");
        }
    };
    stops_with("missing: cargo");
    machine.mock("bin/cargo", "exit 1");
    stops_with("no apt-get");
    machine.mock("bin/apt-get", "exit 1");
    stops_with("no sudo");
    machine.mock("bin/sudo", "exit 1");
    stops_with("installation failed");
}

#[test]
fn the_libclang_of_xcode_or_homebrew_is_found() {
    for folder in [
        "xcode/usr/lib",
        "xcode/Toolchains/XcodeDefault.xctoolchain/usr/lib",
        "homebrew/opt/llvm/lib",
        "homebrew/opt/llvm@19/lib",
    ] {
        let machine = Machine::bare();
        for program in ["bin/cargo", "bin/cc", "bin/c++"] {
            machine.mock(program, "exit 1");
        }
        machine.mock("bin/xcode-select", "echo xcode");
        machine.mock("bin/brew", "echo homebrew");
        assert!(!machine.run("setup", &["build"]).status.success());
        fs::create_dir_all(machine.path(folder)).unwrap();
        fs::write(machine.path(folder).join("libclang.dylib"), "").unwrap();
        let setup = machine.run("setup", &["build"]);
        assert!(setup.status.success(), "{setup:?}");
        let found = String::from_utf8(machine.run("libclang", &[]).stdout).unwrap();
        assert_eq!(found.trim_end(), folder);
    }
}

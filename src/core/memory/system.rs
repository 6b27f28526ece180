//! The memory that this process uses, and that it may use: the computer's, or less in a container or a
//! systemd unit.

use std::io::{self, ErrorKind};
use std::path::Path;

/// The present limit, in bytes. `None` if it cannot be read, for example for a lack of file descriptors.
pub fn available_bytes() -> Option<usize> {
    limit(|path| std::fs::read_to_string(path)).ok()?.or_else(physical_bytes)
}

/// The memory of a process that the kernel cannot drop, as it can the pages of files. `process` is an id, or
/// `self`. Only Linux reports it.
pub fn used_bytes(process: &str) -> Option<usize> {
    let pages = std::fs::read_to_string(format!("/proc/{process}/statm")).ok()?;
    let mut fields = pages.split(' ').skip(1).map(|field| field.parse::<usize>().ok());
    let (resident, of_files) = (fields.next()??, fields.next()??);
    Some(resident.saturating_sub(of_files) * rustix::param::page_size())
}

/// The memory that the computer could still give, if it dropped its caches of files.
pub fn free_bytes() -> Option<usize> {
    field_bytes(&std::fs::read_to_string("/proc/meminfo").ok()?, "MemAvailable:")
}

fn field_bytes(meminfo: &str, name: &str) -> Option<usize> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.split_whitespace().next()?.parse::<usize>().ok()? << 10)
}

/// The computer's memory, for a system without `/proc`.
fn physical_bytes() -> Option<usize> {
    // SAFETY: the call takes no pointer.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    usize::try_from(pages).ok()?.checked_mul(rustix::param::page_size())
}

/// The least of the computer's memory and the limits of the process's control groups and their parents.
fn limit(read: impl Fn(&Path) -> io::Result<String>) -> io::Result<Option<usize>> {
    // Only a file that this process can never read stands for no limit.
    let read = |path: &Path| match read(path) {
        Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(String::new())
        }
        text => text,
    };

    let mut limits = Vec::from_iter(field_bytes(&read(Path::new("/proc/meminfo"))?, "MemTotal:"));
    for line in read(Path::new("/proc/self/cgroup"))?.lines() {
        // Above `memory.high`, the kernel slows a process down until it hardly runs.
        let (root, files, group): (_, &[_], _) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"], group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let paths = groups.flat_map(|group| files.iter().map(move |it| Path::new(root).join(group).join(it)));
        for path in paths {
            limits.extend(read(&path)?.trim().parse::<usize>().ok());
        }
    }
    Ok(limits.into_iter().min())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_known_without_files() {
        assert!(physical_bytes() >= Some(available_bytes().unwrap()));
    }

    fn limit_with(groups: &str, limits: &[(&str, &str)]) -> Option<usize> {
        let files =
            [limits, &[("/proc/meminfo", "MemTotal:    8 kB\n"), ("/proc/self/cgroup", groups)]].concat();
        let find = |path: &Path| files.iter().find(|file| Path::new(file.0) == path);
        limit(|path| find(path).map(|file| file.1.to_owned()).ok_or(ErrorKind::NotFound.into())).unwrap()
    }

    #[test]
    fn a_failed_read_does_not_lift_the_limit() {
        let read = |path: &Path| match path.to_str() {
            Some("/proc/meminfo") => Ok("MemTotal:    8 kB\n".to_owned()),
            _ => Err(io::Error::from_raw_os_error(libc::EMFILE)),
        };
        assert!(limit(read).is_err());
    }

    #[test]
    fn the_least_limit_of_either_version_counts() {
        let own = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(limit_with("0::/a/b\n", &[own]), Some(8_192));
        assert_eq!(limit_with("0::/a/b\n", &[own, ("/sys/fs/cgroup/a/memory.max", "500\n")]), Some(500));
        assert_eq!(limit_with("0::/\n", &[("/sys/fs/cgroup/memory.max", "600\n")]), Some(600));
        assert_eq!(limit_with("0::/a/b\n", &[own, ("/sys/fs/cgroup/a/b/memory.high", "400\n")]), Some(400));
        let mounted = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n");
        assert_eq!(limit_with("5:cpu:/x\n4:memory:/docker/1\n", &[mounted]), Some(700));
    }
}

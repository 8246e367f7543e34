//! The container in which a job's ranks run (dc-containers(7)).

use super::{JobOptions, text_fields};
use std::path::Path;

/// The variable with the encoded [`ContainerOptions`]. Steps inherit their job's container through it.
pub const CONTAINER_VARIABLE: &str = "DC_CONTAINER_OPTIONS";

/// Directories of the host that would hide the image's own system, and so are mounted only on request.
const SYSTEM_DIRECTORIES: &str = "/ /bin /dev /etc /lib /lib64 /opt /proc /run /sbin /sys /usr /usr/bin /usr/lib \
    /usr/lib64 /usr/local /usr/local/bin /usr/local/lib /usr/local/sbin /usr/sbin /var /var/lib";

#[must_use]
pub fn is_system_directory(path: &Path) -> bool {
    SYSTEM_DIRECTORIES.split(' ').any(|system| path == Path::new(system))
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ContainerOptions {
    /// An absolute path or a URI; empty if `name` stands for the image of an earlier step.
    pub image: String,
    pub name: Option<String>,
    pub mounts: Vec<ContainerMount>,
    /// The job's own files, which are mounted under their names on the nodes that have them.
    pub job_paths: Vec<String>,
    pub workdir: Option<String>,
    /// The variables whose values in the job count, and not those in the image.
    pub kept_variables: Vec<String>,
    pub hides_home: bool,
    pub remaps_root: bool,
    pub is_writable: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerMount {
    pub source: String,
    pub target: String,
    pub is_read_only: bool,
}

impl JobOptions {
    pub fn set_container(&mut self, container: Option<ContainerOptions>) {
        (self.has_container, self.node.container) = (container.is_some(), container.map(Box::new));
    }
}

impl ContainerOptions {
    #[must_use]
    pub fn is_image_remote(&self) -> bool {
        !self.image.starts_with('/') && self.image.contains("://")
    }

    #[must_use]
    pub fn encode(&self) -> String {
        let mut fields = vec![('i', self.image.clone())];
        fields.extend(self.name.clone().map(|name| ('n', name)));
        for ContainerMount { source, target, is_read_only } in &self.mounts {
            fields.extend([(if *is_read_only { 'o' } else { 'm' }, source.clone()), ('t', target.clone())]);
        }
        fields.extend(self.job_paths.iter().map(|path| ('p', path.clone())));
        fields.extend(self.workdir.clone().map(|path| ('d', path)));
        fields.extend(self.kept_variables.iter().map(|name| ('e', name.clone())));
        let flags = [('h', self.hides_home), ('r', self.remaps_root), ('w', self.is_writable)];
        fields.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(tag, _)| (tag, String::new())));
        text_fields::encode(fields)
    }

    /// Decodes the options, skipping fields that a later release has added.
    #[must_use]
    pub fn decode(text: &str) -> Option<Self> {
        let mut options = Self::default();
        for (tag, text) in text_fields::decode(text)? {
            let text = text.to_owned();
            match tag {
                "i" => options.image = text,
                "n" => options.name = Some(text),
                "m" | "o" => options.mounts.push(ContainerMount {
                    source: text.clone(),
                    target: text,
                    is_read_only: tag == "o",
                }),
                "t" => options.mounts.last_mut()?.target = text,
                "p" => options.job_paths.push(text),
                "d" => options.workdir = Some(text),
                "e" => options.kept_variables.push(text),
                "h" => options.hides_home = true,
                "r" => options.remaps_root = true,
                "w" => options.is_writable = true,
                _ => {}
            }
        }
        (!options.image.is_empty() || options.name.is_some()).then_some(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_keep_their_encoding() {
        let options = ContainerOptions {
            image: "/é:1".to_owned(),
            name: Some("n".to_owned()),
            mounts: vec![ContainerMount { source: "/a".into(), target: "/b".into(), is_read_only: true }],
            job_paths: vec!["/p".to_owned()],
            workdir: Some("/w".to_owned()),
            kept_variables: vec!["A".to_owned()],
            hides_home: true,
            remaps_root: true,
            is_writable: true,
        };
        let text = "i5:/é:1n1:no2:/at2:/bp2:/pd2:/we1:Ah0:r0:w0:";
        assert_eq!(options.encode(), text);
        assert_eq!(ContainerOptions::decode(&format!("{text}z1:?")), Some(options));
        for damaged in ["", "i0:", "i9:a", "i1:é", "i1:at1:b"] {
            assert_eq!(ContainerOptions::decode(damaged), None, "{damaged}");
        }
    }
}

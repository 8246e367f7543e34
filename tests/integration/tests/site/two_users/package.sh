# shellcheck shell=sh
# Checks dc-setup links, refresh and uninstall on a host of the test kit, whose systemctl only logs its arguments.
# The argument is the directory contrib/systemd.
set -eux
test -e /usr/local/bin/this-test
export PATH=/usr/local/bin:/usr/sbin:/usr/bin
install -m 644 "$1"/dc-setup-* /usr/local/libexec/dc
cd /usr/local/bin

fails() {
    if "$@"; then exit 1; fi
}

# The machine's own control groups, AppArmor and Slurm are hidden.
mount -t tmpfs none /sys/fs/cgroup
ln -s /bin/false apparmor_parser
: >/etc/profile
for program in /usr/bin/sbatch /usr/bin/srun; do
    [ ! -e $program ] || mount --bind /dev/null $program
done

# Links replace no file, and give way to a Slurm that only logins find.
ln -s ../../../bin/dcrun ../libexec/dc/slurm/seff
echo site >seff
dc-setup links
dc-setup links
test "$(readlink -f srun)" = /usr/local/bin/dcrun
install -D /bin/true /usr/local/slurm/sbatch
echo 'PATH=$PATH:/usr/local/slurm' >/etc/profile
fails dc-setup links
test ! -L srun
: >/etc/profile

# An upgrade restarts only daemons that can start again, and never the jobs or etcd.
echo mistake >/etc/dc/dc.toml
dc-setup refresh
fails grep restart /run/systemctl
echo '[scheduler]' >/etc/dc/dc.toml
dc-setup refresh
test "$(sed -n 's/^restart //p' /run/systemctl | xargs)" = 'dcsched.service dcsched-vouch.service dcd.service'
test -L srun
test -e /etc/systemd/logind.conf.d/dc.conf

# The profile is written only if the parser accepts it.
test ! -e /etc/apparmor.d/dc-starter
ln -sf /bin/true apparmor_parser
dc-setup refresh
grep '^profile .*/usr/local/libexec/dc/dc-starter' /etc/apparmor.d/dc-starter

# A removal that cannot mend the PAM file changes nothing.
printf '%s\n' before '# BEGIN dc-setup ssh' ours >/etc/pam.d/sshd
fails dc-setup uninstall
fails grep -E '^(stop|disable)' /run/systemctl

printf '%s\n' '# END dc-setup ssh' after >>/etc/pam.d/sshd
touch /var/lib/dc/scheduler/accounting
dc-setup uninstall
dc-setup uninstall
test "$(xargs </etc/pam.d/sshd)" = 'before after'
grep -x 'stop dc-jobs.service' /run/systemctl
grep '^disable .* dcd.service' /run/systemctl
test ! -L srun
test ! -u ../libexec/dc/dc-exec
test ! -e /etc/systemd/logind.conf.d/dc.conf
test ! -e /etc/systemd/system/system.slice.d/10-dc.conf
test ! -e /run/systemd/system/dcd.service.d
test ! -e /etc/apparmor.d/dc-starter
grep -x site seff
ls /var/lib/dc/scheduler/accounting /etc/dc/dc.toml

/// The flags that keep well-known daemons in the foreground, by process name prefix.
const FOREGROUND_OPTIONS: [(&str, &str); 23] = [
    ("apache2", "-DFOREGROUND"),
    ("chronyd", "-d"),
    ("cron", "-f"),
    ("dnsmasq", "--keep-in-foreground"),
    ("dovecot", "-F"),
    ("gunicorn", "no --daemon"),
    ("haproxy", "-db"),
    ("httpd", "-DFOREGROUND"),
    ("lighttpd", "-D"),
    ("memcached", "no -d"),
    ("mongod", "no --fork"),
    ("named", "-f"),
    ("nginx", "-g 'daemon off;'"),
    ("php-fpm", "--nodaemonize"),
    ("postgres", "the command `postgres` instead of `pg_ctl`"),
    ("redis-server", "--daemonize no"),
    ("rsyslogd", "-n"),
    ("smbd", "--foreground"),
    ("squid", "--foreground"),
    ("sshd", "-D"),
    ("unbound", "-d"),
    ("uwsgi", "no --daemonize"),
    ("varnishd", "-F"),
];

/// Returns the option that keeps the server `name` in the foreground, if it is known.
pub(super) fn foreground_option(name: &str) -> Option<&'static str> {
    FOREGROUND_OPTIONS.iter().find(|(known, _)| name.starts_with(known)).map(|(_, option)| *option)
}

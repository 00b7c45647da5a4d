# Forgejo with its database and a nightly dump: several units, users and a timer, as on any NixOS machine.
{
  services.forgejo = {
    enable = true;
    database.type = "postgres";
  };
  services.postgresqlBackup.enable = true;
}

# A blog and its database, with the password in a secret.
services:
  wordpress:
    image: wordpress:6
    restart: always
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["site:/var/www/html"]
    depends_on: [db]
  db:
    image: mariadb:11
    command: --max-connections=50
    environment:
      - MARIADB_DATABASE=blog
      - MARIADB_PASSWORD_FILE=/run/secrets/db_password
    secrets: [db_password]
    volumes: ["db_data:/var/lib/mysql"]
secrets:
  db_password:
    file: ./db_password.txt
volumes:
  site:
  db_data:

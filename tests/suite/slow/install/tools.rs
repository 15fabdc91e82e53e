//! The recipes in `examples/migrations` and the manual, with the real tools and without a superuser.

use std::{process::Command, sync::Once};

use inbox_test_support::{Database, cluster, releases::INBOX_SQL};
use sqlx::{ConnectOptions, migrate::Migrator, postgres::PgConnectOptions};
use tokio::runtime::Runtime;

use crate::installing::{Project, empty, recipe, succeeds};

fn database_of_app() -> Database {
    let database = empty();
    database.execute(&format!("ALTER DATABASE {} OWNER TO app", database.name()));
    database
}

/// Returns a project with the tools, and its database, which belongs to the role `app`.
fn project() -> (Project, Database) {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        drop(succeeds(&mut Command::new(
            "../scripts/setup/migration-tools.sh",
        )))
    });
    let database = database_of_app();
    let project = Project::new(&database);
    project.run("ln -s ../../migration-tools/{python,node_modules} .");
    (project, database)
}

/// In each test, a later migration creates the table `later` on the same connection.
fn assert_migrated(database: &Database) {
    let mut session = database.observer();
    session
        .batch_execute("SET ROLE app; TABLE public.later")
        .unwrap();
    for is_first in [true, false] {
        let row = session
            .query_one("SELECT inbox.inbox_claim('billing', 'm')", &[])
            .unwrap();
        assert_eq!(row.get::<_, bool>(0), is_first);
    }
}

#[test]
fn django_installs_the_inbox() {
    let (project, database) = project();
    project.write("settings.py", &format!(
        "INSTALLED_APPS = ['shop']\nDATABASES = {{'default': {{'ENGINE': 'django.db.backends.postgresql', 'NAME': '{}'}}}}",
        database.name()
    ));
    project.write("shop/__init__.py", "");
    project.write("shop/migrations/__init__.py", "");
    project.write(
        "shop/migrations/0001_inbox.py",
        include_str!("../../../../examples/migrations/django_inbox.py"),
    );
    project.write("shop/models.py", "from django.db import models\nclass Later(models.Model):\n  class Meta: db_table = 'later'");
    for command in ["makemigrations", "migrate"] {
        project.run(&format!(
            "PGUSER=app python/bin/python -m django {command} --settings=settings"
        ));
    }
    assert_migrated(&database);
}

fn alembic_project(template: &str, driver: &str) -> (Project, Database) {
    let (project, database) = project();
    project.run(&format!(
        "python/bin/alembic init --template {template} shop
         sed -i 's|^sqlalchemy.url.*|sqlalchemy.url = postgresql+{driver}://app@|' alembic.ini
         sed -i 's|^target_metadata = None|import sqlalchemy as sa; target_metadata = sa.Table(\"later\", sa.MetaData()).metadata|' shop/env.py",
    ));
    project.write(
        "shop/versions/inbox.py",
        include_str!("../../../../examples/migrations/alembic_inbox.py"),
    );
    project.write(
        "shop/versions/later.py",
        "from alembic import op\nrevision, down_revision = 'later', 'inbox'\ndef upgrade(): op.create_table('later')",
    );
    (project, database)
}

#[test]
fn alembic_installs_the_inbox_and_does_not_want_to_drop_it() {
    let (project, database) = alembic_project("generic", "psycopg");
    project.run("python/bin/alembic upgrade head; python/bin/alembic check");
    assert_migrated(&database);

    database.execute("DROP SCHEMA inbox CASCADE; DROP TABLE later, alembic_version");
    project.run("python/bin/alembic upgrade head --sql >shop.sql; psql -U app -v ON_ERROR_STOP=1 -f shop.sql");
    assert_migrated(&database);
}

#[test]
fn alembic_installs_the_inbox_with_asyncpg() {
    let (project, database) = alembic_project("async", "asyncpg");
    project.run("python/bin/alembic upgrade head");
    assert_migrated(&database);
}

#[test]
fn knex_installs_the_inbox() {
    let (project, database) = project();
    project.write(
        "knexfile.cjs",
        "module.exports = { client: 'pg', connection: { user: 'app' } }",
    );
    project.write("migrations/inbox.sql", INBOX_SQL);
    project.write(
        "migrations/1_inbox.cjs",
        include_str!("../../../../examples/migrations/knex_inbox.cjs"),
    );
    project.write(
        "migrations/2_later.cjs",
        "exports.up = (knex) => knex.raw('CREATE TABLE later ()'); exports.down = () => {}",
    );
    project.run("node_modules/.bin/tsc --strict --checkJs --noEmit --skipLibCheck --module nodenext --types node migrations/1_inbox.cjs");
    project.run("node_modules/.bin/knex --knexfile knexfile.cjs migrate:latest");
    assert_migrated(&database);

    // Resetting a tool, as with Flyway's `clean`, leaves the inbox in its schema. The first migration then meets a newer one.
    let newer = INBOX_SQL.replace(env!("CARGO_PKG_VERSION"), "99.0.0");
    database.execute(&format!(
        "SET inbox_install.schema = 'inbox'; {newer}; DROP TABLE later, knex_migrations, knex_migrations_lock"
    ));
    project.run("node_modules/.bin/knex --knexfile knexfile.cjs migrate:latest");
}

/// `sqlx migrate run` and `sqlx::migrate!` both use this migrator.
#[test]
fn sqlx_installs_the_inbox() {
    let database = database_of_app();
    let project = Project::new(&database);
    project.write("sequential_inbox/client/inbox.sql", INBOX_SQL);
    project.write("shop/migrations/3_later.sql", "CREATE TABLE later ()");
    let command = recipe(include_str!("../../../../docs/installation.md"), "echo");
    project.run(&format!("cd shop; {command}"));
    let options: PgConnectOptions = cluster().url_of(database.name()).parse().unwrap();
    Runtime::new().unwrap().block_on(async {
        let mut connection = options.username("app").connect().await.unwrap();
        let migrator = Migrator::new(project.folder.join("shop/migrations"))
            .await
            .unwrap();
        migrator.run(&mut connection).await.unwrap();
    });
    assert_migrated(&database);
}

/// knex would replace one silently, even inside a string.
#[test]
fn the_file_has_no_question_mark() {
    let lines: Vec<_> = INBOX_SQL
        .lines()
        .filter(|line| line.contains('?'))
        .collect();
    assert!(lines.is_empty(), "{lines:#?}");
}

#[test]
fn pglite_runs_the_inbox() {
    let (project, _database) = project();
    project.write("inbox.sql", INBOX_SQL);
    project.write(
        "test.mjs",
        recipe(
            include_str!("../../../../sdk/node/README.md"),
            "import assert",
        ),
    );
    project.run("node test.mjs");
}

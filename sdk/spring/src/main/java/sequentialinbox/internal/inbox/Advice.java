package sequentialinbox.internal.inbox;

/**
 * Says what to do if a call of the inbox fails because of a wrong configuration. The words are fixed, because the
 * server's own can quote a payload. The clients for the other languages have the same list of SQLSTATEs.
 */
public final class Advice {
    /** The error of TenantConnections. It is here, because that class needs Hibernate, which is optional. */
    @SuppressWarnings("serial")
    public static final class OtherTenant extends IllegalStateException {
        public OtherTenant() {
            super("a handler cannot get the connection of Hibernate's current tenant, because a retry would get that of the"
                + " default tenant: set no tenant around the inbox's calls or in the handler, and choose the schema with SQL");
        }
    }

    private Advice() {}

    /** Returns the end of a line for the log, which can be empty. */
    public static String about(Throwable error) {
        if (error instanceof OtherTenant) return ": " + error.getMessage();
        if (Errors.lacksSequence(error)) return ": declare the consumer's sequence, or drop the context with Message.unordered";
        return switch (Errors.sqlstate(error).orElse("")) {
            case "22023" -> ": check whether the message's type belongs to another sequence";
            case "3F000", "42883", "42P01" -> ": install or upgrade the inbox, or correct its schema";
            case "42501" -> ": call inbox_grant(role, 'consumer'), and check CONNECT and row-level security";
            case "55000" -> ": see the hint in the server's log";
            case "25006" -> ": connect to a primary that accepts writes";
            case "28000", "28P01", "3D000" -> ": check the database's name, the role and its password";
            default -> "";
        };
    }
}

package sequentialinbox.internal.inbox;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.net.SocketTimeoutException;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.postgresql.util.PSQLException;
import org.postgresql.util.ServerErrorMessage;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.transaction.CannotCreateTransactionException;

/** Reads an error together with its causes, because ORMs and proxies wrap errors. */
public final class Errors {
    public static final String READ_ONLY = "25006";
    public static final String DISK_FULL = "53100";
    public static final String ISOLATION_IS_FIXED = "25001";

    private static final int MOST_FRAMES = 50;
    private static final Set<String> OPTIMISTIC_LOCKS = Set.of(
        "jakarta.persistence.OptimisticLockException",
        "org.hibernate.StaleStateException",
        "org.springframework.dao.OptimisticLockingFailureException");

    private Errors() {}

    /**
     * Whether the error is an instance of one of these classes. It compares names, because their libraries may be
     * missing.
     */
    static boolean isOneOf(Throwable error, Set<String> classes) {
        return Stream.<Class<?>>iterate(error.getClass(), Objects::nonNull, Class::getSuperclass)
            .anyMatch(it -> classes.contains(it.getName()));
    }

    /** Returns the error and its causes, the outermost first, and then what they have suppressed. */
    public static List<Throwable> chain(Throwable error) {
        var chain = new ArrayList<Throwable>();
        addWithCauses(error, chain);
        for (int i = 0; i < chain.size(); i++) {
            for (var suppressed : chain.get(i).getSuppressed()) addWithCauses(suppressed, chain);
        }
        return chain;
    }

    /** Stops at an error that is in the list already, because causes can form a cycle. */
    private static void addWithCauses(Throwable error, List<Throwable> chain) {
        for (var it = error; it != null && !chain.contains(it); it = it.getCause()) chain.add(it);
    }

    public static Optional<String> sqlstate(Throwable error) {
        return chain(error).stream().map(it -> it instanceof SQLException sql ? sql.getSQLState() : null)
            .filter(Objects::nonNull).findFirst();
    }

    /**
     * Returns the SQLSTATE for inbox_record_failure. A failed optimistic lock, such as JPA's {@code @Version}, is
     * reported as a serialization failure, so that the inbox retries it like any other conflict.
     */
    public static Optional<String> sqlstateToRecord(Throwable error) {
        return chain(error).stream().anyMatch(it -> isOneOf(it, OPTIMISTIC_LOCKS)) ? Optional.of("40001") : sqlstate(error);
    }

    public static boolean hasSqlstate(Throwable error, String... sqlstates) {
        return sqlstate(error).filter(Set.of(sqlstates)::contains).isPresent();
    }

    /** Whether the driver has given up waiting for an answer. */
    public static boolean isSilence(Throwable error) {
        return chain(error).stream().anyMatch(it -> it instanceof SQLException sql && "08006".equals(sql.getSQLState())
            && sql.getCause() instanceof SocketTimeoutException);
    }

    /** Whether a connection that the pool has handed out is dead or silent. */
    public static boolean isLostConnection(Throwable error) {
        return !isUnreachable(error) && sqlstate(error).filter(it -> it.matches("08...|57P..|25P03")).isPresent();
    }

    /**
     * Whether the database is unreachable, has lost the connection, or refuses work for now. Do not ask this about a
     * handler's error, because a message can itself cause a lost connection or a refusal.
     */
    public static boolean isOutage(Throwable error) {
        return isUnreachable(error) || isLostConnection(error) || isRefused(error);
    }

    /**
     * Whether the session has loaded an older library of the extension, which lacks a C function that the call needs.
     * That happens after an upgrade, and a new session cures it. An SQL function that is not installed has the same
     * SQLSTATE, but the parser adds a position to that error.
     */
    public static boolean hasOutdatedLibrary(Throwable error) {
        return hasSqlstate(error, "42883")
            && fieldsOfServer(error).filter(it -> it.getPosition() == 0 && it.getInternalPosition() == 0).isPresent();
    }

    private static Optional<ServerErrorMessage> fieldsOfServer(Throwable error) {
        return chain(error).stream().map(it -> it instanceof PSQLException sql ? sql.getServerErrorMessage() : null)
            .filter(Objects::nonNull).findFirst();
    }

    /**
     * Whether the database answers, but cannot do one of the starter's calls for now: it is read-only, is short of
     * resources, or waits for its standby, or the session has loaded an outdated library of the extension.
     */
    public static boolean isRefused(Throwable error) {
        return sqlstate(error).filter(it -> it.equals(READ_ONLY) || it.startsWith("53")).isPresent()
            || error instanceof CommitTrials.CommitWaits || hasOutdatedLibrary(error);
    }

    /**
     * Whether the inbox has refused a message, because its consumer has no declared sequence. The SQLSTATE would not show
     * that: a hook of the application gets the same one, for example for a missing role or setting.
     */
    public static boolean lacksSequence(Throwable error) {
        return fieldsOfServer(error).filter(it -> "inbox_declared".equals(it.getConstraint())).isPresent();
    }

    /** Whether the inbox has refused the message itself, so that no redelivery can help. */
    public static boolean isInvalid(Throwable error) {
        return sqlstate(error).filter(it -> it.matches("22...|42704")).isPresent();
    }

    /**
     * Whether an error of inbox_take will pass by itself, because it is an outage, a conflict or a timeout. Any other
     * error may come back at each attempt, so somebody must see it (W10).
     */
    public static boolean isTransient(Throwable error) {
        return isOutage(error) || sqlstate(error).map(it -> it.matches("40...|55P03|57...")).orElse(true);
    }

    private static boolean isUnreachable(Throwable error) {
        return error instanceof CannotCreateTransactionException || error instanceof CannotGetJdbcConnectionException;
    }

    /**
     * Names the error's classes and SQLSTATE for the log. It leaves out the error's text, which can quote the payload.
     */
    public static String describe(Throwable error) {
        var classes = chain(error).stream().map(it -> it.getClass().getSimpleName()).collect(Collectors.joining(" < "));
        return classes + sqlstate(error).map(it -> ", SQLSTATE " + it).orElse("");
    }

    /** For the log: the stack traces of the error and its causes, without their texts, which can quote the payload. */
    public static String frames(Throwable error) {
        var text = new StringBuilder();
        for (var cause : chain(error)) {
            text.append('\n').append(cause.getClass().getName());
            Stream.of(cause.getStackTrace()).limit(MOST_FRAMES).forEach(it -> text.append("\n\tat ").append(it));
        }
        return text.toString();
    }

    /** Lists the error and its causes with their texts, which can quote the payload. */
    public static String texts(Throwable error) {
        return chain(error).stream().map(Throwable::toString).collect(Collectors.joining("\ncaused by "));
    }

    /**
     * Returns the text that the inbox stores with a failed message. A list of the causes comes before the stack trace,
     * because the inbox keeps only the start of each earlier error of a message.
     */
    public static String report(Throwable error) {
        var trace = new StringWriter();
        error.printStackTrace(new PrintWriter(trace));
        return Texts.clean(texts(error) + "\n\n" + trace);
    }
}

package sequentialinbox.internal.processing;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import sequentialinbox.internal.inbox.Session;

/**
 * A proxy for the transaction's connection, which a handler gets from JdbcTemplate and DataSourceUtils. It is revoked
 * when the handler ends. A thread that outlives the handler could otherwise write after the rollback, and the pool
 * would commit that write when it turns autocommit on again.
 *
 * <p>The proxy is also revoked if the handler itself commits or rolls back. Its further statements would otherwise run
 * in a new transaction, in which the inbox has not taken the message.
 */
final class LentConnection {
    private final DataSource dataSource;
    private final Session session;
    private final ConnectionHolder owner;
    private final Connection lent;
    /**
     * Each call of the proxy holds the read lock, so {@link #revoke} waits for running calls by taking the write lock.
     */
    private final ReadWriteLock calls = new ReentrantReadWriteLock();
    private volatile boolean isRevoked;

    private LentConnection(DataSource dataSource, Session session, ConnectionHolder owner) {
        this.dataSource = dataSource;
        this.session = session;
        this.owner = owner;
        lent = (Connection) proxy(Connection.class, owner.getConnection());
    }

    /** Puts a proxy in the place of the current transaction's connection. The {@link Session} keeps the real one. */
    static LentConnection lend(DataSource dataSource, Session session) {
        var owner = (ConnectionHolder) TransactionSynchronizationManager.getResource(dataSource);
        var connection = new LentConnection(dataSource, session, owner);
        connection.bind(connection.new Holder());
        return connection;
    }

    /** Refuses new calls, waits for the running ones, and gives the transaction its own connection back. */
    void revoke() {
        refuseCalls();
        calls.writeLock().lock();
        try {
            bind(owner);
        } finally {
            calls.writeLock().unlock();
        }
    }

    void refuseCalls() {
        isRevoked = true;
    }

    private void bind(ConnectionHolder holder) {
        TransactionSynchronizationManager.unbindResource(dataSource);
        TransactionSynchronizationManager.bindResource(dataSource, holder);
    }

    @SuppressWarnings("ReferenceEquality") // a proxy equals only itself
    private Object proxy(Class<?> type, Object target) {
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) ->
            switch (method.getName()) {
                case "equals" -> proxy == arguments[0];
                case "hashCode" -> System.identityHashCode(proxy);
                case "toString" -> target.toString();
                default -> call(target, method, arguments);
            });
    }

    private Object call(Object target, Method method, Object[] arguments) throws Throwable {
        calls.readLock().lock();
        try {
            if (isRevoked) return refuse(method);
            var result = method.invoke(target, arguments);
            if (method.getReturnType() == Connection.class) return lent;
            return Statement.class.isAssignableFrom(method.getReturnType()) ? proxy(method.getReturnType(), result) : result;
        } catch (InvocationTargetException error) {
            throw error.getCause();
        } finally {
            if (!isRevoked && session.hasEnded()) refuseCalls();
            calls.readLock().unlock();
        }
    }

    /**
     * A revoked connection or statement behaves like a closed one. Closing it does nothing: the pool closes the real
     * statements.
     */
    private static Object refuse(Method method) throws SQLException {
        return switch (method.getName()) {
            case "close" -> null;
            case "isClosed" -> true;
            case "isValid" -> false;
            default -> throw new SQLException("the handler's transaction has ended, and so has its connection", "08003");
        };
    }

    /**
     * Spring's holder for the proxy. If a {@code @Transactional} method that has joined the transaction fails, Spring
     * marks this holder rollback-only, so the mark is passed on to the holder that the transaction checks at its
     * commit.
     */
    private final class Holder extends ConnectionHolder {
        Holder() {
            super(lent, true);
            setSynchronizedWithTransaction(true);
            if (owner.hasTimeout()) setTimeoutInMillis(owner.getTimeToLiveInMillis());
        }

        @Override
        public void setRollbackOnly() {
            owner.setRollbackOnly();
        }

        @Override
        public void resetRollbackOnly() {
            owner.resetRollbackOnly();
        }

        @Override
        public boolean isRollbackOnly() {
            return owner.isRollbackOnly();
        }
    }
}

/**
 * Nothing below this package is API: any release may change it. Its parts are inbox, processing, workers, consumer, and
 * then kafka and rabbit. Each uses only the parts before it, and of the public classes only their values, such as
 * {@code Inbox.Message}.
 *
 * <p>Comments cite rules such as W28. The inbox's clients for all languages follow these rules, and the repository lists
 * them in tests/conformance/clients.md.
 */
package sequentialinbox.internal;
